use convoy_gpu_stand_in::rerun_with_gpu;

use super::*;

#[test]
fn read_write_and_swap_work_on_cpu_and_gpu() {
    if rerun_with_gpu() {
        return;
    }
    for device_type in [DeviceType::Cpu, DeviceType::Gpu] {
        let mut buffer = FlatBuffer::zeros_on(device_type, 6, Kind::Float);
        buffer.write(1..4, |values: &mut [f32]| {
            values.copy_from_slice(&[1.0, 2.0, 3.0])
        });
        buffer.with_f32(|values| values[5] = 7.0);
        let other = FlatBuffer::zeros_on(device_type, 6, Kind::Float);
        buffer.swap(&other);
        other.read(0..6, |values: &[f32]| {
            assert_eq!(values, [0.0, 1.0, 2.0, 3.0, 0.0, 7.0])
        });
        buffer.read(2..4, |values: &[f32]| assert_eq!(values, [0.0; 2]));
        let mut counts = FlatBuffer::zeros_on(device_type, 2, Kind::Int64);
        counts.write(0..2, |values: &mut [i64]| values.fill(i64::MIN));
        counts.clear();
        counts.read(0..2, |values: &[i64]| assert_eq!(values, [0; 2]));
    }
}

#[test]
fn empty_buffer_can_be_read_and_written() {
    if rerun_with_gpu() {
        return;
    }
    for device_type in [DeviceType::Cpu, DeviceType::Gpu] {
        let mut empty = FlatBuffer::zeros_on(device_type, 0, Kind::Float);
        empty.with_f32(|values| assert!(values.is_empty()));
        empty.read(0..0, |values: &[f32]| assert!(values.is_empty()));
        empty.write(0..0, |values: &mut [f32]| assert!(values.is_empty()));
        let region = empty.region(0..0);
        region.lend();
        assert!(region.is_empty());
        if device_type == DeviceType::Cpu {
            region.with_elements(|elements| assert!(matches!(elements, Elements::F32([]))));
        }
        region.take_back();
    }
}

#[test]
fn views_and_regions_share_the_memory() {
    let buffer = FlatBuffer::zeros(10, Kind::Float);
    let mut view = buffer.view(4, &[2, 2], &[2, 1]);
    let region = buffer.region(4..8);
    region.lend();
    region.with_elements(|elements| match elements {
        Elements::F32(values) => values.copy_from_slice(&[1.0, 2.0, 3.0, 4.0]),
        Elements::I32(_) | Elements::I64(_) => panic!("made as f32"),
    });
    region.take_back();
    let _ = view.f_mul_scalar_(2.0).unwrap();
    assert_eq!(
        Vec::<f32>::try_from(buffer.tensor()).unwrap(),
        [0.0, 0.0, 0.0, 0.0, 2.0, 4.0, 6.0, 8.0, 0.0, 0.0]
    );
}

#[test]
fn integer_region_exposes_float_bits() {
    let mut buffer = FlatBuffer::zeros(4, Kind::Float);
    buffer.with_f32(|values| values.copy_from_slice(&[1.0, 2.0, 3.0, 4.0]));
    let region = buffer.integer_region(1..3);
    region.lend();
    region.with_elements(|elements| match elements {
        Elements::I32(values) => {
            assert_eq!(values, [0x4000_0000, 0x4040_0000]);
            values[0] = 0x3f80_0000;
        }
        Elements::F32(_) | Elements::I64(_) => panic!("lent as i32"),
    });
    region.take_back();
    buffer.with_f32(|values| assert_eq!(values, [1.0, 1.0, 3.0, 4.0]));
}

#[test]
#[should_panic(expected = "1 regions of a flat buffer are lent")]
fn owner_access_panics_while_a_region_is_lent() {
    let buffer = FlatBuffer::zeros(4, Kind::Int64);
    buffer.region(0..2).lend();
    let _ = buffer.tensor();
}

#[test]
#[should_panic(expected = "not lent")]
fn borrower_access_panics_unless_the_region_is_lent() {
    FlatBuffer::zeros(4, Kind::Int64)
        .region(0..2)
        .with_elements(|_| ());
}

#[test]
fn memory_outlives_its_buffer_while_a_region_is_held() {
    let region = FlatBuffer::zeros(1 << 20, Kind::Float).region(0..1 << 20);
    region.lend();
    let sum = region.with_elements(|elements| match elements {
        Elements::F32(values) => {
            values.fill(1.0);
            values.iter().sum::<f32>()
        }
        Elements::I32(_) | Elements::I64(_) => panic!("made as f32"),
    });
    assert!((sum - 1_048_576.0).abs() < 1.0);
}

#[test]
fn buffer_across_two_gpus_is_read_and_written_as_one() {
    if rerun_with_gpu() {
        return;
    }
    let mut buffer = FlatBuffer::zeros_across(DeviceType::Gpu, &[(1, 3), (0, 4)], Kind::Float);
    buffer.write(1..6, |values: &mut [f32]| {
        values.copy_from_slice(&[1., 2., 3., 4., 5.])
    });
    let other = buffer.zeros_like();
    buffer.swap(&other);
    other.read(2..7, |values: &[f32]| {
        assert_eq!(values, [2., 3., 4., 5., 0.])
    });
    let devices = [2, 3].map(|offset| other.view(offset, &[1], &[1]).device());
    assert_eq!(devices, [tch::Device::Cuda(1), tch::Device::Cuda(0)]);
    assert_eq!(other.region(0..3).gpu_address().unwrap().0, 1);
}
