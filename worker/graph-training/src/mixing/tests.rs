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

/// A batch in which each image is filled with its 1-based index.
fn numbered_images(images: i64) -> Tensor {
    let options = (Kind::Float, tch::Device::Cpu);
    let numbers = Tensor::arange(images, options) + 1.0;
    numbers.view([-1, 1, 1, 1]) * Tensor::ones([images, 3, 16, 12], options)
}

fn augment_batch(augment: AugmentSpec, step: u64, images: i64) -> (Option<MixRatio>, Tensor) {
    let batch = numbered_images(images);
    let mixing = Mixing::new(augment, 5, DeviceType::Cpu);
    let mix_ratio = mixing.apply(&request(step, images as u64), &batch);
    (mix_ratio.unwrap(), batch)
}

fn fraction_equal_to(images: &Tensor, image: i64, value: f64) -> f64 {
    let same = images.select(0, image).eq(value).to_kind(Kind::Double);
    same.mean(Kind::Double).double_value(&[])
}

#[test]
fn default_spec_leaves_images_unchanged() {
    let (ratio, images) = augment_batch(AugmentSpec::default(), 0, 4);
    assert!(ratio.is_none() && images.equal(&numbered_images(4)));
}

#[test]
fn erasing_has_torchvision_sizes_and_the_configured_probability() {
    let augment = AugmentSpec {
        erase: 0.25,
        ..AugmentSpec::default()
    };
    let (ratio, images) = augment_batch(augment, 3, 2_000);
    assert!(ratio.is_none());
    let shares = images.eq(0.0).to_kind(Kind::Double);
    let shares = shares.mean_dim([1i64, 2, 3].as_slice(), false, Kind::Double);
    let shares = Vec::<f64>::try_from(shares).unwrap();
    let erased: Vec<f64> = shares.into_iter().filter(|share| *share > 0.0).collect();
    assert!((450..550).contains(&erased.len()), "{}", erased.len());
    // The range is wider because sides are rounded to whole pixels.
    assert!(erased.iter().all(|share| (0.01..0.4).contains(share)));
    let mean = erased.iter().sum::<f64>() / erased.len() as f64;
    assert!((mean - 0.17).abs() < 0.02, "{mean}");
}

#[test]
fn mixup_blends_with_the_reversed_batch_by_the_returned_ratio() {
    for step in 0..20 {
        let augment = AugmentSpec {
            mixup: 0.4,
            ..AugmentSpec::default()
        };
        let (ratio, images) = augment_batch(augment, step, 5);
        let lambda = ratio.unwrap().lambda;
        let expected = lambda * 1.0 + (1.0 - lambda) * 5.0;
        let pixel = |image| images.double_value(&[image, 2, 3, 4]);
        assert!((pixel(0) - expected).abs() < 1e-5);
        // The middle image is mixed with itself.
        assert!((pixel(2) - 3.0).abs() < 1e-5);
    }
}

#[test]
fn cutmix_ratio_matches_the_pasted_area() {
    for step in 0..20 {
        let augment = AugmentSpec {
            cutmix: 1.0,
            ..AugmentSpec::default()
        };
        let (ratio, images) = augment_batch(augment, step, 4);
        let lambda = ratio.unwrap().lambda;
        assert!((fraction_equal_to(&images, 0, 1.0) - lambda).abs() < 1e-9);
        assert!((fraction_equal_to(&images, 0, 4.0) - (1.0 - lambda)).abs() < 1e-9);
    }
}

#[test]
fn beta_samples_have_the_expected_mean_and_variance() {
    let mut rng = SplitMix64::new(1);
    for a in [0.2, 1.0] {
        let shares: Vec<f64> = (0..20_000).map(|_| beta(a, &mut rng)).collect();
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
fn mixup_and_cutmix_are_chosen_about_equally_often() {
    let augment = AugmentSpec {
        mixup: 1.0,
        cutmix: 1.0,
        ..AugmentSpec::default()
    };
    let is_cut = |step| {
        let (_, images) = augment_batch(augment.clone(), step, 4);
        let (lambda, other) = (
            fraction_equal_to(&images, 0, 1.0),
            fraction_equal_to(&images, 0, 4.0),
        );
        (lambda + other - 1.0).abs() < 1e-9
    };
    let cut = (0..200).filter(|step| is_cut(*step)).count();
    assert!((70..130).contains(&cut), "{cut}");
}
