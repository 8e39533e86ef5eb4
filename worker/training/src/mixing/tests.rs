use convoy_common::ids::EpochIndex;
use convoy_data::Split;

use super::*;

fn request(step: u64, images: u64) -> BatchRequest {
    BatchRequest {
        split: Split::Train,
        epoch: EpochIndex(0),
        step: StepIndex(step),
        shard: ShardIndex(2),
        positions: 100..100 + images,
    }
}

/// Each image is full of its number, counted from 1.
fn numbered(images: i64) -> Tensor {
    let options = (Kind::Float, tch::Device::Cpu);
    let numbers = Tensor::arange(images, options) + 1.0;
    numbers.view([-1, 1, 1, 1]) * Tensor::ones([images, 3, 16, 12], options)
}

fn mixed(augment: AugmentSpec, step: u64, images: i64) -> (Option<Mixed>, Tensor) {
    let batch = numbered(images);
    let mixing = Mixing::new(augment, 5, DeviceType::Cpu);
    let mixed = mixing.apply(&request(step, images as u64), &batch);
    (mixed.unwrap(), batch)
}

fn share_of(images: &Tensor, image: i64, value: f64) -> f64 {
    let same = images.select(0, image).eq(value).to_kind(Kind::Double);
    same.mean(Kind::Double).double_value(&[])
}

#[test]
fn nothing_happens_where_nothing_is_asked_for() {
    let (labels, images) = mixed(AugmentSpec::default(), 0, 4);
    assert!(labels.is_none() && images.equal(&numbered(4)));
}

#[test]
fn erased_rectangles_are_of_torchvisions_sizes_and_in_the_asked_share_of_images() {
    let augment = AugmentSpec {
        erase: 0.25,
        ..AugmentSpec::default()
    };
    let (labels, images) = mixed(augment, 3, 2_000);
    assert!(labels.is_none());
    let shares = images.eq(0.0).to_kind(Kind::Double);
    let shares = shares.mean_dim([1i64, 2, 3].as_slice(), false, Kind::Double);
    let shares = Vec::<f64>::try_from(shares).unwrap();
    let erased: Vec<f64> = shares.into_iter().filter(|share| *share > 0.0).collect();
    assert!((450..550).contains(&erased.len()), "{}", erased.len());
    // Sides are whole numbers of pixels.
    assert!(erased.iter().all(|share| (0.01..0.4).contains(share)));
    let mean = erased.iter().sum::<f64>() / erased.len() as f64;
    assert!((mean - 0.17).abs() < 0.02, "{mean}");
}

#[test]
fn images_are_mixed_with_those_from_the_other_end_as_their_labels_say() {
    for step in 0..20 {
        let augment = AugmentSpec {
            mixup: 0.4,
            ..AugmentSpec::default()
        };
        let (labels, images) = mixed(augment, step, 5);
        let own = labels.unwrap().own;
        let expected = own * 1.0 + (1.0 - own) * 5.0;
        let pixel = |image| images.double_value(&[image, 2, 3, 4]);
        assert!((pixel(0) - expected).abs() < 1e-5);
        // The one in the middle with itself.
        assert!((pixel(2) - 3.0).abs() < 1e-5);
    }
}

#[test]
fn rectangles_of_other_images_count_by_their_area() {
    for step in 0..20 {
        let augment = AugmentSpec {
            cutmix: 1.0,
            ..AugmentSpec::default()
        };
        let (labels, images) = mixed(augment, step, 4);
        let own = labels.unwrap().own;
        assert!((share_of(&images, 0, 1.0) - own).abs() < 1e-9);
        assert!((share_of(&images, 0, 4.0) - (1.0 - own)).abs() < 1e-9);
    }
}

#[test]
fn shares_are_those_of_the_beta_distribution() {
    let mut draws = SplitMix64::new(1);
    for a in [0.2, 1.0] {
        let shares: Vec<f64> = (0..20_000).map(|_| beta(a, &mut draws)).collect();
        let mean = shares.iter().sum::<f64>() / 20_000.0;
        let variance = shares
            .iter()
            .map(|share| (share - mean).powi(2))
            .sum::<f64>()
            / 20_000.0;
        assert!((mean - 0.5).abs() < 0.01, "{mean}");
        assert!(
            (variance - 0.25 / (2.0 * a + 1.0)).abs() < 0.005,
            "{variance}"
        );
    }
}

#[test]
fn both_kinds_of_mixing_take_turns() {
    let augment = AugmentSpec {
        mixup: 1.0,
        cutmix: 1.0,
        ..AugmentSpec::default()
    };
    let is_cut = |step| {
        let (_, images) = mixed(augment.clone(), step, 4);
        let (own, other) = (share_of(&images, 0, 1.0), share_of(&images, 0, 4.0));
        (own + other - 1.0).abs() < 1e-9
    };
    let cut = (0..200).filter(|step| is_cut(*step)).count();
    assert!((70..130).contains(&cut), "{cut}");
}
