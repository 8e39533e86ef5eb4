//! Keys of a job spec that don't go with the task of its network.

use super::{Field, Kind, Task};
use crate::spec::{Balance, DataFiles, JobSpec, OnBroken};

/// Such a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{key} does not go with the inputs and targets of this network: {reason}; leave the key out"
)]
pub struct MisplacedKey {
    key: &'static str,
    reason: &'static str,
}

impl Task {
    /// Whether all that the spec asks for can be done.
    ///
    /// # Errors
    /// The first key that can't.
    pub fn check_spec(&self, spec: &JobSpec) -> Result<(), MisplacedKey> {
        let (DataFiles::Images(images), augment, training) =
            (&spec.data.files, &spec.data.augment, &spec.training)
        else {
            return Ok(());
        };
        let has = |kind: Kind| self.targets.iter().any(|target| target.kind == kind);
        let (whole, own_loss) = match self.is_built_in {
            true => (
                "it gets whole images, at the size in model.input_shape",
                "model.task says what is minimised",
            ),
            false => (
                "it gets whole images, at the size that it was exported for",
                "its method loss() says what is minimised",
            ),
        };
        let keys = [
            (
                images
                    .image_size
                    .is_some_and(|size| self.images[1..] != [size as usize; 2]),
                "data.image_size",
                whole,
            ),
            (images.resize.is_some(), "data.resize", whole),
            (
                images.on_broken == OnBroken::Skip && (has(Kind::Image) || has(Kind::View)),
                "data.on_broken",
                "an image as a target can't be missing",
            ),
            (
                augment.mixup > 0.0 || augment.cutmix > 0.0,
                "data.augment.mixup or cutmix",
                "its targets can't be mixed",
            ),
            (
                training.balance_classes == Balance::Sampling && !has(Kind::Class),
                "training.balance_classes",
                "no target is of the kind class",
            ),
            (
                training.adversarial_epsilon.is_some() && self.without_image,
                "training.adversarial_epsilon",
                "it takes no images",
            ),
            (
                spec.says_loss(),
                "training.loss, label_smoothing, class_weights or balance_classes",
                own_loss,
            ),
            (
                augment.mosaic > 0.0 && !self.can_be_tiled(),
                "data.augment.mosaic",
                "only boxes and masks can be joined",
            ),
        ];
        let misplaced = keys.into_iter().find(|(is_set, ..)| *is_set);
        misplaced.map_or(Ok(()), |(_, key, reason)| Err(MisplacedKey { key, reason }))
    }

    fn can_be_tiled(&self) -> bool {
        let is_tiled = |field: &Field| matches!(field.kind, Kind::Boxes { .. } | Kind::Mask { .. });
        !self.without_image && self.fields().all(is_tiled)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::best::Best;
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
            let best = Best::of(&spec(key).training, &names).unwrap();
            assert_eq!((best.metric.as_str(), best.is), (name, BestIs::Lowest));
        }
    }
}
