//! Tests of the fused optimizer updates. The expected values come from PyTorch 2.11:
//!
//! ```python
//! def gradient(t):
//!     return torch.tensor([(i-2.5)*0.3*(1+t)*(-1)**t+0.01*i*i for i in range(7)], dtype=torch.float32)
//!
//! def run(make):
//!     p = torch.nn.Parameter(torch.tensor([0.5, -0.25, 0.125, 1.0, -2.0, 0.0625, 0.75]))
//!     o = make([p])
//!     for t in range(4):
//!         p.grad = gradient(t); o.step()
//!     return [float(f"{v:.9g}") for v in p]
//!
//! run(lambda p: torch.optim.SGD(p, lr=0.1, weight_decay=0.01))
//! run(lambda p: torch.optim.SGD(p, lr=0.1, momentum=0.9, weight_decay=0.01))
//! run(lambda p: torch.optim.SGD(p, lr=0.1, momentum=0.9, nesterov=True, weight_decay=0.01))
//! run(lambda p: torch.optim.AdamW(p, lr=0.01, betas=(0.9, 0.95), eps=1e-6, weight_decay=0.1))
//! ```

use tch::Kind;

use super::*;

const PARAMETERS: [f32; 7] = [0.5, -0.25, 0.125, 1.0, -2.0, 0.0625, 0.75];

fn gradient(t: i32) -> Vec<f32> {
    let sign = if t % 2 == 0 { 1.0 } else { -1.0 };
    (0..7)
        .map(f64::from)
        .map(|i| ((i - 2.5) * 0.3 * f64::from(1 + t) * sign + 0.01 * i * i) as f32)
        .collect()
}

fn fill(buffer: &mut FlatBuffer, source: &[f32]) {
    buffer.with_f32(|values| values.copy_from_slice(source));
}

struct Buffers {
    parameters: FlatBuffer,
    gradients: FlatBuffer,
    states: Vec<FlatBuffer>,
}

impl Buffers {
    fn new(states: usize) -> Self {
        let zeros = || FlatBuffer::zeros(7, Kind::Float);
        let mut parameters = zeros();
        fill(&mut parameters, &PARAMETERS);
        Self {
            parameters,
            gradients: zeros(),
            states: (0..states).map(|_| zeros()).collect(),
        }
    }

    fn update(&self, ranges: &[Range<usize>]) -> FusedUpdate {
        let states: Vec<&FlatBuffer> = self.states.iter().collect();
        FusedUpdate::new(&self.parameters, &self.gradients, &states, ranges).unwrap()
    }

    #[track_caller]
    fn check(&self, expected: [f32; 7]) {
        let actual = Vec::<f32>::try_from(self.parameters.tensor()).unwrap();
        for (actual, expected) in actual.iter().zip(expected) {
            assert!(
                (actual - expected).abs() <= 2e-7 * expected.abs().max(0.1),
                "{actual} instead of {expected}"
            );
        }
    }
}

fn sgd(momentum: f64, nesterov: bool, ranges: &[Range<usize>], divisor: f64) -> Buffers {
    let mut buffers = Buffers::new(usize::from(momentum > 0.0));
    let mut update = buffers.update(ranges);
    for t in 0..4 {
        let scaled: Vec<f32> = gradient(t).iter().map(|g| g * divisor as f32).collect();
        fill(&mut buffers.gradients, &scaled);
        let step = SgdStep {
            learning_rate: 0.1,
            momentum,
            nesterov,
            weight_decay: 0.01,
            gradient_divisor: divisor,
        };
        update.sgd(step).unwrap();
    }
    buffers
}

const EXPECTED_WITH_MOMENTUM: [f32; 7] = [
    0.474_075_44,
    -0.269_620_57,
    0.083_448_49,
    0.913_929_64,
    -2.113_648_4,
    -0.142_537_18,
    0.447_926_94,
];

#[test]
#[expect(
    clippy::single_range_in_vec_init,
    reason = "one run over everything is what is meant"
)]
fn sgd_matches_pytorch() {
    let plain = [
        0.347_853_06,
        -0.343_085_47,
        0.078_494_75,
        0.990_09,
        -1.965_826,
        0.112_550_184,
        0.813_430_25,
    ];
    let nesterov = [
        0.324_180_28,
        -0.360_941_2,
        0.041_094_065,
        0.912_854_8,
        -2.067_678_7,
        -0.071_237_475,
        0.542_635,
    ];
    sgd(0.0, false, &[0..7], 1.0).check(plain);
    sgd(0.9, false, &[0..7], 1.0).check(EXPECTED_WITH_MOMENTUM);
    sgd(0.9, true, &[0..7], 1.0).check(nesterov);
}

#[test]
fn split_ranges_and_gradient_divisor_give_the_same_result() {
    sgd(0.9, false, &[0..3, 3..7], 1.0).check(EXPECTED_WITH_MOMENTUM);
    sgd(0.9, false, &[0..3, 3..7], 4.0).check(EXPECTED_WITH_MOMENTUM);
}

#[test]
fn elements_between_ranges_are_untouched() {
    let buffers = sgd(0.9, false, &[0..3, 5..7], 1.0);
    let mut expected = EXPECTED_WITH_MOMENTUM;
    expected[3..5].copy_from_slice(&PARAMETERS[3..5]);
    buffers.check(expected);
}

#[test]
#[expect(
    clippy::single_range_in_vec_init,
    reason = "one run over everything is what is meant"
)]
fn adamw_matches_pytorch() {
    for divisor in [1.0, 8.0] {
        let mut buffers = Buffers::new(2);
        let mut update = buffers.update(&[0..7]);
        for t in 0..4 {
            let scaled: Vec<f32> = gradient(t).iter().map(|g| g * divisor as f32).collect();
            fill(&mut buffers.gradients, &scaled);
            let step = AdamWStep {
                learning_rate: 0.01,
                betas: [0.9, 0.95],
                eps: 1e-6,
                weight_decay: 0.1,
                count: t as u64 + 1,
                gradient_divisor: divisor,
            };
            update.adamw(step).unwrap();
        }
        buffers.check([
            0.505_449_2,
            -0.241_842_9,
            0.128_592_04,
            0.980_562_4,
            -2.004_185_4,
            0.050_376_13,
            0.735_002_04,
        ]);
    }
}

#[test]
#[expect(
    clippy::single_range_in_vec_init,
    reason = "one run over everything is what is meant"
)]
fn mismatched_buffers_are_an_error() {
    let floats = |n| FlatBuffer::zeros(n, Kind::Float);
    let error_message =
        |gradients: &FlatBuffer, states: &[&FlatBuffer], ranges: &[Range<usize>]| {
            FusedUpdate::new(&floats(4), gradients, states, ranges)
                .unwrap_err()
                .to_string()
        };
    assert!(error_message(&floats(3), &[], &[0..3]).contains("FlatBuffer(3 x F32)"));
    let integers = FlatBuffer::zeros(4, Kind::Int64);
    assert!(error_message(&floats(4), &[&integers], &[0..4]).contains("x I64)"));
    assert!(error_message(&floats(4), &[], &[2..5]).contains("2..5 is out of bounds for length 4"));
    assert!(error_message(&floats(4), &[], &[]).contains("(got 0 and 0)"));

    let buffers = Buffers::new(1);
    let step = SgdStep {
        learning_rate: 0.1,
        momentum: 0.0,
        nesterov: false,
        weight_decay: 0.0,
        gradient_divisor: 1.0,
    };
    let error = buffers.update(&[0..7]).sgd(step).unwrap_err().to_string();
    assert!(
        error.contains("per parameter: expected 0, got 1"),
        "{error}"
    );
}

#[test]
#[should_panic(expected = "1 regions of flat buffers are lent")]
#[expect(
    clippy::single_range_in_vec_init,
    reason = "one run over everything is what is meant"
)]
fn update_panics_while_a_region_is_lent() {
    let buffers = Buffers::new(0);
    let mut update = buffers.update(&[0..7]);
    buffers.gradients.region(0..2).lend();
    let step = SgdStep {
        learning_rate: 0.1,
        momentum: 0.0,
        nesterov: false,
        weight_decay: 0.0,
        gradient_divisor: 1.0,
    };
    let _ = update.sgd(step);
}
