//! Tests of `DeviceSums`. It makes the same libtorch calls on any device, so they run on the CPU.

use tch::{Device, Kind};

use super::*;
use crate::{FixedSums, set_gradient};

const SHAPES: [[i64; 2]; 4] = [[1, 5], [17, 59], [8, 8], [2, 3]];
const OFFSETS: [usize; 4] = [1_088, 80, 16, 0];
const ELEMENTS: usize = 1_104;
const EXPONENTS: [i32; 4] = [10, 4, -3, 0];
const SHARDS: usize = 3;

struct Network {
    parameters: Vec<Tensor>,
    views: Vec<Tensor>,
    floats: FlatBuffer,
}

impl Network {
    fn new() -> Self {
        let floats = FlatBuffer::zeros(ELEMENTS, Kind::Float);
        let parameter =
            |shape| Tensor::zeros(shape, (Kind::Float, Device::Cpu)).set_requires_grad(true);
        let mut views = Vec::new();
        for (index, (shape, offset)) in SHAPES.iter().zip(OFFSETS).enumerate() {
            // Give one view a different layout than its gradient.
            let strides = if index == 1 { [1, 17] } else { [shape[1], 1] };
            views.push(floats.view(offset, shape, &strides));
        }
        Self {
            parameters: SHAPES.map(parameter).into(),
            views,
            floats,
        }
    }

    /// Produces gradients of varied magnitude and sign, including rounding ties. In each shard, one
    /// parameter gets no gradient.
    fn backward(&self, shard: usize) {
        for (index, parameter) in self.parameters.iter().enumerate() {
            let value = |element: usize| {
                let mixed = (element * 31 + index * 7 + shard * 3 + 1).wrapping_mul(2_654_435_761);
                ((mixed >> 16 & 0xffff) as f32 - 32_768.0) / 64.0 * [1.0, 1e-3, 300.0][element % 3]
            };
            let values: Vec<f32> = (0..parameter.numel()).map(value).collect();
            if index != shard {
                let gradient = Tensor::from_slice(&values).view(SHAPES[index]);
                (parameter * gradient).sum(Kind::Float).backward();
            }
        }
    }

    /// Runs two steps, so that the second starts from dirty memory. The last shard is added in two
    /// parts.
    fn sum(&self, integers: Option<&FlatBuffer>) -> DeviceSums {
        let sums = DeviceSums::attach(&self.parameters, &self.views, &self.floats, integers);
        let sums = sums.unwrap();
        for _ in 0..2 {
            sums.begin(integers.map_or(&[], |_| &EXPONENTS));
            for shard in 0..SHARDS - 1 {
                self.backward(shard);
                sums.add(0..4, false).unwrap();
            }
            self.backward(SHARDS - 1);
            sums.add(2..4, true).unwrap();
            sums.add(0..2, true).unwrap();
        }
        sums
    }

    fn floats(&self) -> Vec<f32> {
        self.floats.read(0..ELEMENTS, <[f32]>::to_vec)
    }
}

fn max_magnitudes(sums: &DeviceSums) -> Vec<i32> {
    let Magnitudes { values, parameters } = sums.magnitudes().unwrap().unwrap();
    let values = Vec::<f32>::try_from(values).unwrap();
    let mut largest = vec![0; SHAPES.len()];
    for (index, value) in parameters.into_iter().flatten().zip(values) {
        largest[index] = largest[index].max(value.abs().to_bits().cast_signed());
    }
    largest
}

#[test]
fn integer_sums_match_fixed_sums() {
    let host = Network::new();
    let mut expected = FixedSums::attach(&host.parameters, &host.views, &host.floats).unwrap();
    expected.begin(&EXPONENTS, 7e8);
    (0..SHARDS).for_each(|shard| host.backward(shard));
    let mut magnitudes = vec![0; SHAPES.len()];
    expected.magnitudes(&mut magnitudes);

    let (device, integers) = (Network::new(), FlatBuffer::zeros(ELEMENTS, Kind::Int));
    let sums = device.sum(Some(&integers));
    let bits = host.floats().into_iter().map(f32::to_bits);
    let bits: Vec<i32> = bits.map(u32::cast_signed).collect();
    integers.read(0..ELEMENTS, |actual: &[i32]| assert_eq!(actual, bits));
    assert_eq!(max_magnitudes(&sums), magnitudes);
    expected.to_floats().unwrap();
    sums.to_floats(0..4).unwrap();
    assert_eq!(device.floats(), host.floats());
}

#[test]
fn float_sums_match_autograd() {
    let host = Network::new();
    for (parameter, view) in host.parameters.iter().zip(&host.views) {
        set_gradient(parameter, view).unwrap();
    }
    (0..SHARDS).for_each(|shard| host.backward(shard));
    let device = Network::new();
    let sums = device.sum(None);
    assert_eq!(device.floats(), host.floats());
    let magnitude = |view: &Tensor| view.abs().max().double_value(&[]) as f32;
    let bits = |view| magnitude(view).to_bits().cast_signed();
    assert_eq!(
        max_magnitudes(&sums),
        Vec::from_iter(host.views.iter().map(bits))
    );
}

#[test]
fn non_finite_gradient_has_largest_magnitude() {
    for value in [f32::NAN, -f32::NAN, f32::NEG_INFINITY] {
        for integers in [None, Some(&FlatBuffer::zeros(ELEMENTS, Kind::Int))] {
            let network = Network::new();
            let sums = network.sum(integers);
            let gradient = Tensor::from_slice(&[1.0, value, 0.0, 2.0, 3.0]);
            let loss = (&network.parameters[0] * gradient).sum(Kind::Float);
            loss.backward();
            sums.add(0..4, true).unwrap();
            let infinite = f32::INFINITY.to_bits().cast_signed();
            assert!(max_magnitudes(&sums)[0] >= infinite, "{value}");
        }
    }
}
