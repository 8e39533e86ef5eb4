//! Tests that masks and boxes stay aligned with the image under letterboxing, scale jitter and
//! mosaics.

use std::collections::BTreeSet;

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::{ModelName, ModelSpec, TaskName};
use convoy_common::task::{BOX_VALUES, MISSING};
use convoy_common::trained::TrainedModel;
use convoy_data::synthetic::write_shapes;
use convoy_data::{Sample, TaskDataset, open_for};

use super::*;

const SIDE: usize = 96;

struct ShapesDataset {
    _folder: TempDir,
    data: DataSpec,
    task: Task,
}

impl ShapesDataset {
    /// Eight images of both orientations, letterboxed to a square.
    fn new(task: TaskName, max_boxes: u32) -> Self {
        let folder = TempDir::new().unwrap();
        write_shapes(folder.path(), task, [8, 4]).unwrap();
        let choices = LayoutChoices::default();
        let (recognised, stats) =
            crate::recognise_task(&Files::default(), folder.path(), None, None, &choices).unwrap();
        let model = ModelSpec {
            task,
            input_shape: Some([3, SIDE as u32, SIDE as u32]),
            max_boxes: Some(max_boxes),
            ..ModelSpec::new(ModelName::Resnet18, stats.unwrap().classes)
        };
        Self {
            _folder: folder,
            data: ImagesSpec {
                letterbox: true,
                ..recognised.images
            }
            .into(),
            task: Task::built_in(&model).unwrap(),
        }
    }

    fn with_jitter(mut self) -> Self {
        self.data.augment = AugmentSpec {
            scale_jitter: Some([0.5, 2.0]),
            mosaic: 0.5,
            flip: true,
            ..AugmentSpec::default()
        };
        self
    }

    /// Draws 60 training samples. For each, returns the pixel classes inferred from colour, and the
    /// target.
    fn samples(&self) -> Vec<(Vec<f32>, Vec<f32>)> {
        let train = open_for(&self.data, None, Some(&self.task)).unwrap().train;
        let sample = |position| {
            let rng = SampleRng::new(1, 1, StepIndex(0), position);
            let mut sample = train.get(position as usize % 8, Some(rng)).unwrap();
            (classes_by_colour(&sample), sample.fields.remove(0))
        };
        (0..60).map(sample).collect()
    }
}

/// Infers each pixel's mask class from its colour. Black padding is [`MISSING`].
fn classes_by_colour(sample: &Sample<'_>) -> Vec<f32> {
    let bytes = sample.pixels.to_bytes();
    let class = |(red, green): (&u8, &u8)| match i32::from(*red) - i32::from(*green) {
        _ if *red == 0 => MISSING,
        ..-95 => 1.0,
        96.. => 2.0,
        _ => 0.0,
    };
    bytes
        .iter()
        .zip(&bytes[SIDE * SIDE..][..SIDE * SIDE])
        .map(class)
        .collect()
}

fn boxes(target: &[f32]) -> impl Iterator<Item = &[f32; BOX_VALUES]> {
    target.as_chunks().0.iter().filter(|row| row[4] != MISSING)
}

#[test]
fn letterbox_keeps_the_aspect_ratio_and_predictions_map_back_to_the_original() {
    for name in [TaskName::Segmentation, TaskName::Detection] {
        let ShapesDataset {
            _folder,
            data,
            task,
        } = ShapesDataset::new(name, 2);
        let shape = ImageShape {
            channels: 3,
            height: SIDE,
            width: SIDE,
        };
        let model = TrainedModel {
            network: None,
            stem: Default::default(),
            task: None,
            classes: ["green", "red"].map(str::to_owned).into(),
            images: image_input(&data, shape).unwrap(),
        };
        let DataFiles::Images(spec) = &data.files else {
            unreachable!()
        };
        let dataset = TaskDataset::for_model(spec, Split::Train, task, &model).unwrap();
        for (index, size, padding) in [(2, (64, 48), 11 * SIDE + 48), (3, (48, 64), 48 * SIDE + 11)]
        {
            let (sample, inverse_transform) =
                (dataset.get(index, None).unwrap(), dataset.frame(size));
            let classes = classes_by_colour(&sample);
            assert_eq!(classes[padding], MISSING);
            assert_eq!(
                classes.iter().filter(|class| **class == MISSING).count(),
                24 * SIDE
            );
            let (transformed, original) = (
                &sample.fields[0],
                dataset.original_target(index, 0, size).unwrap(),
            );
            if name == TaskName::Segmentation {
                assert_eq!(inverse_transform.map_mask(transformed), original);
                continue;
            }
            assert!(boxes(transformed).count() > 0);
            for (&[transformed @ .., _, _], original) in boxes(transformed).zip(boxes(&original)) {
                let mut pairs = inverse_transform
                    .map_box(transformed.map(f64::from))
                    .into_iter()
                    .zip(original);
                assert!(pairs.all(|(a, b)| (a - f64::from(*b)).abs() < 1e-3));
            }
        }
    }
}

#[test]
fn masks_follow_scale_jitter_and_mosaics_of_bytes_and_floats() {
    for bands in [vec![], vec![1, 2, 3]] {
        let mut shapes = ShapesDataset::new(TaskName::Segmentation, 2).with_jitter();
        images_mut(&mut shapes.data).pixels.bands = bands;
        let mut paddings = BTreeSet::new();
        for (by_colour, mask) in shapes.samples() {
            let pairs = || by_colour.iter().zip(&mask);
            assert!(pairs().all(|(a, b)| (*a == MISSING) == (*b == MISSING)));
            // Only corners of rectangles are blurred.
            assert!(pairs().filter(|(a, b)| a != b).count() < 100);
            paddings.insert(mask.iter().filter(|class| **class == MISSING).count());
        }
        assert!(paddings.len() > 15 && paddings.contains(&0), "{paddings:?}");
    }
}

#[test]
fn boxes_follow_scale_jitter_and_mosaics() {
    let samples = ShapesDataset::new(TaskName::Detection, 8)
        .with_jitter()
        .samples();
    for (by_colour, target) in &samples {
        for &[left, top, right, bottom, class, _] in boxes(target) {
            assert!(left >= 0.0 && top >= 0.0 && right.max(bottom) <= SIDE as f32);
            let inside = |start: f32, end: f32| (start + 2.0) as usize..(end - 1.0) as usize;
            for y in inside(top, bottom) {
                assert!(inside(left, right).all(|x| by_colour[y * SIDE + x] == class + 1.0));
            }
        }
    }
    assert!(samples.iter().any(|(_, target)| boxes(target).count() > 2));
}

#[test]
fn mosaic_with_too_many_boxes_falls_back_to_its_first_image() {
    let [high_limit, low_limit] = [8, 2].map(|length| {
        ShapesDataset::new(TaskName::Detection, length)
            .with_jitter()
            .samples()
    });
    for (high_limit, low_limit) in high_limit.iter().zip(&low_limit) {
        assert_eq!(
            high_limit.0 == low_limit.0,
            boxes(&high_limit.1).count() <= 2
        );
    }
}

#[test]
fn classifier_rejects_letterboxing() {
    let error = open(&ShapesDataset::new(TaskName::Detection, 2).data, None)
        .err()
        .unwrap();
    assert_eq!(Diagnostic::from_error(&error).code, Code::INVALID_VALUE);
}
