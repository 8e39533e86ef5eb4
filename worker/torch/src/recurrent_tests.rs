//! Compares the layer-by-layer RNN calls of `shim/recurrent.cpp` with libtorch's single call for
//! all layers.

use convoy_gpu_stand_in::{count_gpu_work, rerun_with_gpu};
use convoy_network::Value::{Bool, Float, Integer, List, Ref};
use tch::{Device, Kind, Tensor};

use crate::{DeviceType, Program};

const LAYERS: i64 = 3;
const BATCH: i64 = 2;
const STEPS: i64 = 5;
/// The size of inputs and hidden states.
const WIDTH: i64 = 4;
const DROPOUT: f64 = 0.4;

#[derive(Clone, Copy, Debug)]
struct Case {
    operator: &'static str,
    gates: i64,
    bidirectional: bool,
    batch_first: bool,
}

impl Case {
    fn is_lstm(self) -> bool {
        self.gates == 4
    }

    /// The sequence, the hidden state, the cell state, and then the weights.
    fn arguments(self, device: Device) -> Vec<Tensor> {
        let directions = 1 + i64::from(self.bidirectional);
        let sequence = match self.batch_first {
            true => vec![BATCH, STEPS, WIDTH],
            false => vec![STEPS, BATCH, WIDTH],
        };
        let (state, rows) = (vec![LAYERS * directions, BATCH, WIDTH], self.gates * WIDTH);
        let mut shapes = vec![sequence, state.clone(), state];
        for index in 0..LAYERS * directions {
            let inputs = if index < directions {
                WIDTH
            } else {
                directions * WIDTH
            };
            shapes.extend([
                vec![rows, inputs],
                vec![rows, WIDTH],
                vec![rows],
                vec![rows],
            ]);
        }
        tch::manual_seed(1);
        let draw = |shape: Vec<i64>| Tensor::randn(shape, (Kind::Float, device)) * 0.5;
        Vec::from_iter(
            shapes
                .into_iter()
                .map(|shape| draw(shape).set_requires_grad(true)),
        )
    }

    fn run_libtorch(self, arguments: &[Tensor]) -> Vec<Tensor> {
        let [x, h, c, weights @ ..] = arguments else {
            unreachable!("see `Case::arguments`");
        };
        let Self {
            bidirectional: both,
            batch_first: first,
            ..
        } = self;
        let (output, h) = match self.operator {
            "aten::lstm.input" => {
                let weights = Vec::from_iter(weights);
                return <[_; 3]>::from(x.lstm(
                    &[h, c],
                    &weights,
                    true,
                    LAYERS,
                    DROPOUT,
                    true,
                    both,
                    first,
                ))
                .into();
            }
            "aten::gru.input" => x.gru(h, weights, true, LAYERS, DROPOUT, true, both, first),
            "aten::rnn_relu.input" => {
                x.rnn_relu(h, weights, true, LAYERS, DROPOUT, true, both, first)
            }
            _ => x.rnn_tanh(h, weights, true, LAYERS, DROPOUT, true, both, first),
        };
        vec![output, h]
    }

    fn run_program(self, arguments: &[Tensor]) -> Vec<Tensor> {
        let count = arguments.len();
        let mut program = Program::new(count).unwrap();
        for (index, argument) in arguments.iter().enumerate().skip(1) {
            program.bind(index, argument, false).unwrap();
        }
        let values = [
            Ref(0),
            if self.is_lstm() {
                List(vec![Ref(1), Ref(2)])
            } else {
                Ref(1)
            },
            List((3..count).map(Ref).collect()),
            Bool(true),
            Integer(LAYERS),
            Float(DROPOUT),
            Bool(true),
            Bool(self.bidirectional),
            Bool(self.batch_first),
        ];
        program.push_call(self.operator, &values, &[]).unwrap();
        let results = 2 + usize::from(self.is_lstm());
        for index in (0..).take(results) {
            program
                .push_call("number::getitem", &[Ref(count), Integer(index)], &[])
                .unwrap();
        }
        // A run returns one tensor.
        let run = |index| {
            tch::manual_seed(2);
            program
                .run(0..1 + results, [(0, &arguments[0])], count + 1 + index)
                .unwrap()
        };
        Vec::from_iter((0..results).map(run))
    }

    /// The results of `compute`, and then the gradients of its arguments.
    fn step(self, compute: fn(Self, &[Tensor]) -> Vec<Tensor>) -> Vec<Tensor> {
        let arguments = self.arguments(DeviceType::Gpu.device());
        tch::manual_seed(2);
        let mut results = compute(self, &arguments);
        let loss: Tensor = results
            .iter()
            .map(|result| result.square().sum(Kind::Float))
            .sum();
        loss.backward();
        results.extend(arguments.iter().map(Tensor::grad).filter(Tensor::defined));
        results
    }
}

#[test]
fn layers_with_dropout_run_one_by_one_on_a_gpu_and_match_libtorch() {
    if rerun_with_gpu() {
        return;
    }
    for (operator, gates, bidirectional, batch_first) in [
        ("aten::lstm.input", 4, true, true),
        ("aten::lstm.input", 4, false, false),
        ("aten::gru.input", 3, true, false),
        ("aten::rnn_relu.input", 1, false, true),
        ("aten::rnn_tanh.input", 1, true, true),
    ] {
        let case = Case {
            operator,
            gates,
            bidirectional,
            batch_first,
        };
        let (expected, actual) = (case.step(Case::run_libtorch), case.step(Case::run_program));
        assert_eq!(expected.len(), actual.len(), "{case:?}");
        for (index, (expected, actual)) in expected.iter().zip(&actual).enumerate() {
            assert_eq!(expected.size(), actual.size(), "{case:?}: {index}");
            assert!(
                actual.allclose(expected, 1e-4, 1e-5, false),
                "{case:?}: {index}"
            );
        }
        // Without cuDNN, the only sign of layer-by-layer execution is the extra calls that join the
        // layers' final states.
        let arguments = case.arguments(DeviceType::Gpu.device());
        let single_call = count_gpu_work(|| drop(case.run_libtorch(&arguments)));
        let mut runs = 0;
        let layered = count_gpu_work(|| runs = case.run_program(&arguments).len() as u64);
        assert!(layered.calls > runs * single_call.calls, "{case:?}");
    }
}
