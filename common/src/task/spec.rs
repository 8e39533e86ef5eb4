//! Checks that a job spec is compatible with its model's *task*: the inputs and targets that the
//! model declares.

use super::{Field, FieldKind, Task};
use crate::spec::{Balance, DataFiles, JobSpec, OnBroken};

/// A spec key that the network's task does not support.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{key} can't be used with this model, because {reason}; remove the key")]
pub struct MisplacedKey {
    key: &'static str,
    reason: &'static str,
}

impl Task {
    /// Checks that the task supports every setting in `spec`.
    ///
    /// # Errors
    /// The first unsupported key.
    pub fn check_spec(&self, spec: &JobSpec) -> Result<(), MisplacedKey> {
        let (Some(data), Some(DataFiles::Images(images))) = (&spec.data, spec.data_files()) else {
            return Ok(());
        };
        let (augment, training) = (&data.augment, &spec.training);
        let has_target = |kind: FieldKind| self.targets.iter().any(|target| target.kind == kind);
        // The two reasons whose wording depends on whether the network is built in or exported.
        let (size_reason, loss_reason) = match self.is_built_in {
            true => (
                "it takes whole images, resized to model.input_shape",
                "model.task defines the loss",
            ),
            false => (
                "it takes whole images, at the size used for export",
                "its loss() method defines the loss",
            ),
        };
        // Each entry: whether the spec violates the rule, the key to report, and the reason.
        // `self.images[1..]` is the network's height and width.
        let keys = [
            (
                images
                    .image_size
                    .is_some_and(|size| self.images[1..] != [size as usize; 2]),
                "data.image_size",
                size_reason,
            ),
            (images.resize.is_some(), "data.resize", size_reason),
            (
                images.on_broken == OnBroken::Skip
                    && (has_target(FieldKind::Image) || has_target(FieldKind::View)),
                "data.on_broken",
                "broken images can't be skipped when a target is an image",
            ),
            (
                augment.mixup > 0.0 || augment.cutmix > 0.0,
                "data.augment.mixup or cutmix",
                "its targets can't be mixed across samples",
            ),
            (
                training.balance_classes == Balance::Sampling && !has_target(FieldKind::Class),
                "training.balance_classes",
                "it has no class label among its targets",
            ),
            (
                training.adversarial_epsilon.is_some() && self.without_image,
                "training.adversarial_epsilon",
                "it takes no images",
            ),
            (
                spec.customizes_loss(),
                "training.loss, label_smoothing, class_weights or balance_classes",
                loss_reason,
            ),
            (
                augment.mosaic > 0.0 && !self.supports_mosaic(),
                "data.augment.mosaic",
                "mosaic only supports box and mask targets",
            ),
        ];
        let misplaced = keys.into_iter().find(|(is_violated, ..)| *is_violated);
        misplaced.map_or(Ok(()), |(_, key, reason)| Err(MisplacedKey { key, reason }))
    }

    fn supports_mosaic(&self) -> bool {
        let is_tileable =
            |field: &Field| matches!(field.kind, FieldKind::Boxes { .. } | FieldKind::Mask { .. });
        !self.without_image && self.fields().all(is_tileable)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::best::RankingMetric;
    use crate::spec::BestIs;

    fn spec(key: &str) -> JobSpec {
        let text = include_str!("../../../deploy/examples/tasks/masked-images/job.toml");
        JobSpec::parse(
            &text.replace("epochs =", &format!("{key}, epochs =")),
            "job.toml",
        )
        .unwrap()
    }

    #[test]
    fn keys_that_need_images_or_classes_are_refused_without_them() {
        let task = Task {
            without_image: true,
            ..Task::default()
        };
        assert_eq!(task.check_spec(&spec("seed = 1")), Ok(()));
        for (key, value) in [
            ("adversarial_epsilon", "0.1"),
            ("balance_classes", "'sampling'"),
            ("label_smoothing", "0.1"),
        ] {
            assert!(
                task.check_spec(&spec(&format!("{key} = {value}")))
                    .unwrap_err()
                    .key
                    .contains(key)
            );
        }
    }

    #[test]
    fn lowest_error_rate_is_the_best() {
        let names = crate::metrics::names(&Task::default(), vec!["age.mae".to_owned()]);
        for (key, name) in [("best_by = 'age.mae'", "age.mae"), ("seed = 1", "loss")] {
            let ranking_metric = RankingMetric::from_spec(&spec(key).training, &names).unwrap();
            assert_eq!(
                (ranking_metric.metric.as_str(), ranking_metric.direction),
                (name, BestIs::Lowest)
            );
        }
    }
}
