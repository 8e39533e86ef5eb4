use tch::{Device, Kind, Tensor};

use super::Value::{Bool, Device as TorchDevice, Float, Integer, List, None, Ref, Text};
use super::*;

fn vector(values: &[f32]) -> Tensor {
    Tensor::from_slice(values)
}

fn to_vec(tensor: &Tensor) -> Vec<f32> {
    Vec::<f32>::try_from(tensor.to_kind(Kind::Float).flatten(0, -1)).unwrap()
}

/// Builds a program that takes the images as input 0 and has `weight` bound to input 1.
fn program(weight: &Tensor, calls: &[(&str, Vec<Value>)]) -> Program {
    let mut program = Program::new(2).unwrap();
    program.bind(1, weight, false).unwrap();
    for (name, values) in calls {
        program.push_call(name, values, &[]).unwrap();
    }
    program
}

#[test]
fn calls_are_recorded_by_autograd_and_can_run_in_parts() {
    let weight = vector(&[2.0, 3.0]).set_requires_grad(true);
    let calls = [
        ("aten::mul.Tensor", vec![Ref(0), Ref(1)]),
        ("aten::add.Tensor", vec![Ref(2), Integer(1), Float(0.5)]),
        ("aten::stack", vec![List(vec![Ref(3), Ref(3)]), Integer(0)]),
    ];
    let program = program(&weight, &calls);
    let images = vector(&[10.0, 20.0]);
    let whole = program.run(0..3, [(0, &images)], 4).unwrap();
    assert_eq!(to_vec(&whole), [20.5, 60.5, 20.5, 60.5]);
    whole.sum(Kind::Float).backward();
    assert_eq!(to_vec(&weight.grad()), [20.0, 40.0]);

    let half = program.run(0..1, [(0, &images)], 2).unwrap();
    let rest = program.run(1..3, [(2, &half)], 4).unwrap();
    assert!(rest.equal(&whole));
}

#[test]
fn new_tensors_use_the_input_device_after_the_input_is_freed() {
    let mut program = Program::new(1).unwrap();
    program.push_call("aten::neg", &[Ref(0)], &[0]).unwrap();
    let values = [Integer(2), None, None, TorchDevice, None];
    program.push_call("aten::arange", &values, &[]).unwrap();
    let sum = [Ref(1), Ref(2), Integer(1)];
    program
        .push_call("aten::add.Tensor", &sum, &[1, 2])
        .unwrap();
    let actual = program.run(0..3, [(0, &vector(&[5.0, 5.0]))], 3).unwrap();
    assert_eq!(to_vec(&actual), [-5.0, -4.0]);
}

#[test]
fn size_arithmetic_follows_python_semantics() {
    let calls = [
        ("aten::sym_size.int", vec![Ref(0), Integer(0)]),
        ("number::mul", vec![Ref(2), Integer(-7)]),
        ("number::floordiv", vec![Ref(3), Integer(4)]),
        ("number::mod", vec![Ref(3), Integer(4)]),
        ("number::truediv", vec![Ref(3), Integer(4)]),
        (
            "aten::full",
            vec![
                List(vec![Ref(2)]),
                Ref(4),
                Integer(6),
                None,
                TorchDevice,
                Bool(false),
            ],
        ),
        ("aten::add.Scalar", vec![Ref(7), Ref(5), Integer(100)]),
        ("aten::add.Scalar", vec![Ref(8), Ref(6), Integer(1000)]),
    ];
    let program = program(&vector(&[]), &calls);
    // -21 // 4 = -6, -21 % 4 = 3, -21 / 4 = -5.25
    let actual = program.run(0..8, [(0, &vector(&[0.0; 3]))], 9).unwrap();
    assert_eq!(to_vec(&actual), [-4956.0; 3]);
}

#[test]
fn grad_mode_follows_the_network_and_is_restored_after_an_error() {
    let weight = vector(&[1.0]).set_requires_grad(true);
    let calls = [
        ("grad::enable", vec![Bool(false)]),
        ("aten::mul.Tensor", vec![Ref(1), Ref(0)]),
        ("aten::view", vec![Ref(3), List(vec![Integer(7)])]),
    ];
    let mut program = program(&weight, &calls);
    let images = vector(&[5.0]);
    assert!(
        !program
            .run(0..2, [(0, &images)], 3)
            .unwrap()
            .requires_grad()
    );
    let error = program
        .run(0..3, [(0, &images)], 4)
        .unwrap_err()
        .to_string();
    assert!(
        error.contains("aten::view: shape '[7]' is invalid"),
        "{error}"
    );
    assert!((&weight * 2.0).requires_grad(), "on again");
    program
        .push_call("grad::enable", &[Bool(true)], &[])
        .unwrap();
    program
        .push_call("aten::mul.Tensor", &[Ref(1), Ref(0)], &[])
        .unwrap();
    let evaluated = tch::no_grad(|| program.run(3..5, [(0, &images)], 6).unwrap());
    assert!(!evaluated.requires_grad(), "not within an evaluation");
}

#[test]
fn rng_use_is_detected() {
    let drop = vec![Ref(0), Float(0.5), Bool(true)];
    assert!(program(&vector(&[]), &[("aten::dropout", drop)]).uses_rng());
    let gelu = vec![Ref(0), Text("tanh".to_owned())];
    assert!(!program(&vector(&[]), &[("aten::gelu", gelu)]).uses_rng());
}

#[test]
fn invalid_call_error_names_the_operator() {
    let mut program = Program::new(1).unwrap();
    let cases = [
        ("aten::no_such_thing", vec![], "no such operator"),
        ("aten::relu", vec![], "got too few arguments"),
        (
            "autocast::enable",
            vec![Ref(0)],
            "expects one boolean argument",
        ),
        ("aten::relu", vec![Ref(0), Ref(0)], "got too many arguments"),
        ("aten::relu", vec![Ref(1)], "computed later"),
        ("aten::relu", vec![List(vec![Ref(0)])], ""),
    ];
    for (name, values, reason) in cases {
        let added = program.push_call(name, &values, &[]);
        let result = added.and_then(|()| {
            let images = Tensor::zeros([1], (Kind::Float, Device::Cpu));
            program.run(0..1, [(0, &images)], 1).map(drop)
        });
        let message = result.unwrap_err().to_string();
        assert!(
            message.contains(name) && message.contains(reason),
            "{message}"
        );
    }
}
