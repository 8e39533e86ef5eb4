//! Compares `FixedSums` with a reference implementation in Rust.

use tch::{Device, Kind};

use super::*;

const LIMIT: f32 = 1_000_000.0;
/// Covers whole SIMD registers, partial ones, and enough work for several threads.
const LENGTHS: [usize; 4] = [1, 16, 1_003, 70_001];

/// Values of varied magnitude and sign, including rounding ties and values that get clamped.
fn values(count: usize, salt: u32) -> Vec<f32> {
    let value = |index: u32| {
        let mixed = (index ^ salt).wrapping_mul(2_654_435_761).rotate_left(13);
        match mixed % 5 {
            0 => (mixed >> 8) as f32 / 7.0 - 1e6,
            1 => ((mixed >> 20) as f32) / 16.0 - 100.0,
            2 => f32::from_bits((mixed >> 9) | 0x0080_0000),
            3 => -((mixed >> 4) as f32),
            _ => ((mixed >> 25) as f32) * 0.001,
        }
    };
    (0..count as u32).map(value).collect()
}

fn quantize(value: f32, exponent: i32) -> i32 {
    let scaled = f64::from(value) * 2f64.powi(exponent);
    scaled
        .clamp(f64::from(-LIMIT), f64::from(LIMIT))
        .round_ties_even() as i32
}

struct Fixture {
    parameter: Tensor,
    memory: FlatBuffer,
    sums: FixedSums,
}

impl Fixture {
    fn new(count: usize) -> Self {
        let count = i64::try_from(count).unwrap();
        let options = (Kind::Float, Device::Cpu);
        let parameter = Tensor::zeros([count], options).set_requires_grad(true);
        let memory = FlatBuffer::zeros(count as usize, Kind::Float);
        let view = memory.view(0, &[count], &[1]);
        let sums = FixedSums::attach(&[parameter.shallow_clone()], &[view], &memory).unwrap();
        Self {
            parameter,
            memory,
            sums,
        }
    }

    /// Runs a backward pass whose gradient is `values`.
    fn backward(&self, values: &[f32]) {
        (&self.parameter * Tensor::from_slice(values))
            .sum(Kind::Float)
            .backward();
    }

    fn integers(&mut self) -> Vec<i32> {
        let bits = |values: &mut [f32]| values.iter().map(|v| v.to_bits().cast_signed()).collect();
        self.memory.with_f32(bits)
    }

    fn magnitude(&self) -> i32 {
        let mut actual = [0];
        self.sums.magnitudes(&mut actual);
        actual[0]
    }
}

#[test]
fn sums_magnitudes_and_gradients_are_those_of_the_definition() {
    for (count, exponent) in LENGTHS.into_iter().zip([4, -3, 0, 20]) {
        let mut fixture = Fixture::new(count);
        for round in 0..2 {
            let gradients = [values(count, round), values(count, 9)];
            fixture.sums.begin(&[exponent], LIMIT);
            gradients
                .iter()
                .for_each(|gradient| fixture.backward(gradient));
            let expected: Vec<i32> = (0..count)
                .map(|i| gradients.iter().map(|g| quantize(g[i], exponent)).sum())
                .collect();
            assert_eq!(
                fixture.integers(),
                expected,
                "{count} values times 2^{exponent}"
            );
            let largest = gradients
                .iter()
                .flatten()
                .fold(0.0, |a: f32, b| a.max(b.abs()));
            assert_eq!(fixture.magnitude(), largest.to_bits().cast_signed());
            fixture.sums.to_floats().unwrap();
            let floats: Vec<f32> = expected
                .iter()
                .map(|sum| *sum as f32 * 2f32.powi(-exponent))
                .collect();
            fixture.memory.with_f32(|actual| assert_eq!(actual, floats));
        }
        assert!(
            !fixture.parameter.grad().defined(),
            "autograd keeps nothing"
        );
    }
}

#[test]
fn sums_are_bitwise_equal_for_any_thread_count() {
    let count = 200_003;
    let gradient = values(count, 1);
    let [one, three] = [1, 3].map(|threads| {
        tch::set_num_threads(threads);
        let mut fixture = Fixture::new(count);
        fixture.sums.begin(&[7], LIMIT);
        fixture.backward(&gradient);
        (fixture.integers(), fixture.magnitude())
    });
    tch::set_num_threads(1);
    assert_eq!(one, three);
}

#[test]
fn non_finite_gradient_shows_in_the_magnitude() {
    let infinite = f32::INFINITY.to_bits().cast_signed();
    for (position, value) in [(0, f32::NAN), (17, f32::NEG_INFINITY), (20, f32::NAN)] {
        let mut fixture = Fixture::new(21);
        fixture.sums.begin(&[0], LIMIT);
        let mut gradient = values(21, 3);
        gradient[position] = value;
        fixture.backward(&gradient);
        fixture.backward(&values(21, 4));
        assert!(fixture.magnitude() >= infinite, "{value} at {position}");
    }
}

#[test]
fn parameter_without_gradient_has_sums_of_zero() {
    let mut fixture = Fixture::new(40);
    fixture.sums.begin(&[0], LIMIT);
    fixture.backward(&[5.0; 40]);
    fixture.sums.begin(&[0], LIMIT);
    fixture.sums.complete();
    assert_eq!((fixture.integers(), fixture.magnitude()), (vec![0; 40], 0));
}

#[test]
fn gradient_is_stored_in_the_layout_of_its_view() {
    let options = (Kind::Float, Device::Cpu);
    let weight = Tensor::zeros([2, 3, 2, 1], options).set_requires_grad(true);
    let mut memory = FlatBuffer::zeros(12, Kind::Float);
    let channels_last = memory.view(0, &[2, 3, 2, 1], &[6, 1, 3, 3]);
    let parameters = [weight.shallow_clone()];
    let mut sums = FixedSums::attach(&parameters, &[channels_last], &memory).unwrap();
    sums.begin(&[0], LIMIT);
    let gradient = Tensor::arange(12, options).view([2, 3, 2, 1]);
    (&weight * &gradient).sum(Kind::Float).backward();
    sums.to_floats().unwrap();
    memory.with_f32(|actual| {
        assert_eq!(actual, [0., 2., 4., 1., 3., 5., 6., 8., 10., 7., 9., 11.]);
    });
}

#[test]
fn attach_rejects_mismatched_tensors() {
    let memory = FlatBuffer::zeros(4, Kind::Float);
    let options = (Kind::Float, Device::Cpu);
    let parameter = || Tensor::zeros([2], options).set_requires_grad(true);
    let attach_error = |parameters: &[Tensor], views: &[Tensor]| {
        let error = FixedSums::attach(parameters, views, &memory).unwrap_err();
        error.to_string()
    };
    let error = attach_error(&[parameter()], &[memory.view(0, &[3], &[1])]);
    assert!(error.contains("a parameter is [2] Float"), "{error}");
    assert!(attach_error(&[parameter()], &[]).contains("1 parameters, 0 views"));
    let constant = Tensor::zeros([2], options);
    let error = attach_error(
        &[parameter(), constant],
        &[memory.view(0, &[2], &[1]), memory.view(2, &[2], &[1])],
    );
    assert!(error.contains("prepare sums of gradients"), "{error}");
}

#[test]
fn drop_restores_autograd_accumulation() {
    let fixture = Fixture::new(3);
    let parameter = fixture.parameter.shallow_clone();
    drop(fixture);
    (&parameter * 2.0).sum(Kind::Float).backward();
    assert_eq!(Vec::<f32>::try_from(parameter.grad()).unwrap(), [2.0; 3]);
}
