//! Which keys a fork may change.

use convoy_cli::failure::UsageError;
use convoy_common::spec::{JobSpec, Precision};

use crate::differences::{differing, keys};

/// Keys, and beginnings of keys, that the state or the order of samples depends on.
const FIXED: [&str; 8] = [
    "model.",
    "data.",
    "fork.",
    "optimizer.name",
    "training.seed",
    "training.global_batch",
    "training.balance_classes",
    "training.reproducibility",
];

/// Exceptions to [`FIXED`].
const FREE: [&str; 4] = [
    "model.dropout",
    "model.freeze_",
    "data.augment.",
    "data.on_broken",
];

/// Refuses a change after which the parent's state would not fit, or would mean something else.
pub(super) fn check(parent: &JobSpec, fork: &JobSpec) -> anyhow::Result<()> {
    let (before, after) = (keys(parent)?, keys(fork)?);
    let is_in = |list: &[&str], key: &str| list.iter().any(|start| key.starts_with(start));
    // The score of the best evaluation is part of the state of a job with patience.
    let is_ranking =
        |key: &str| parent.training.patience.is_some() && key.starts_with("training.best_");
    let mut changed = differing(&[&before, &after]).into_iter();
    let fixed = changed.find(|key| is_in(&FIXED, key) && !is_in(&FREE, key) || is_ranking(key));
    let mut both = optional_state(parent).into_iter().zip(optional_state(fork));
    let switched = both
        .find(|(before, after)| before != after)
        .map(|((key, _), _)| key);
    let what = match (fixed, switched) {
        (Some("model.freeze"), _) => {
            "change model.freeze (model.freeze_epochs thaws a backbone)".to_owned()
        }
        (Some(key), _) => format!("change {key}"),
        (None, Some(key)) => format!("switch {key} on or off"),
        (None, None) => return Ok(()),
    };
    Err(UsageError(format!(
        "a fork can't {what}, since it continues with its parent's state: to start a new job from the weights alone, add --set model.init=JOB to `convoy run` or `convoy submit`"
    ))
    .into())
}

/// Refuses a thaw that is moved from or to before the fork: the optimizer counts the backbone's
/// updates from it. `epochs` have begun there.
pub(super) fn check_thaw(parent: &JobSpec, fork: &JobSpec, epochs: u64) -> Result<(), UsageError> {
    let thaws = [parent, fork].map(|spec| spec.model.freeze_epochs.map_or(u64::MAX, u64::from));
    if thaws[0] == thaws[1] || thaws[0].min(thaws[1]) >= epochs {
        return Ok(());
    }
    Err(UsageError(match thaws[0] < epochs {
        true => "a fork can't change model.freeze_epochs after the thaw: fork an earlier checkpoint with --step".to_owned(),
        false => format!("a fork can't thaw before its own start: set model.freeze_epochs to {epochs} or more"),
    }))
}

/// What adds tensors to the state, and whether the job has it.
fn optional_state(spec: &JobSpec) -> [(&'static str, bool); 4] {
    [
        ("optimizer.ema_decay", spec.optimizer.ema_decay.is_some()),
        ("optimizer.momentum", spec.optimizer.momentum > 0.0),
        ("training.patience", spec.training.patience.is_some()),
        (
            "training.precision = \"f16\"",
            spec.training.precision == Precision::F16,
        ),
    ]
}

#[cfg(test)]
mod tests {
    use convoy_cli::settings::parse_spec;

    use super::*;

    fn outcome(setting: &str) -> Result<(), String> {
        let text = include_bytes!("../../../../deploy/examples/fashion-mnist.toml");
        let parent = parse_spec(text, "job.toml", &[]).unwrap();
        let fork = parse_spec(text, "job.toml", &[setting.parse().unwrap()]).unwrap();
        check(&parent, &fork).map_err(|error| error.to_string())
    }

    #[test]
    fn thaw_may_move_only_while_it_is_ahead() {
        let spec = |epochs| {
            let text = include_bytes!("../../../../deploy/examples/fashion-mnist.toml");
            let mut spec = parse_spec(text, "job.toml", &[]).unwrap();
            spec.model.freeze_epochs = epochs;
            spec
        };
        let is_allowed = |parent, fork| check_thaw(&spec(parent), &spec(fork), 3).is_ok();
        assert!(is_allowed(None, Some(3)) && is_allowed(Some(1), Some(1)));
        assert!(!is_allowed(None, Some(2)) && !is_allowed(Some(2), None));
    }

    #[test]
    fn length_rates_and_augmentation_may_change_and_what_the_state_depends_on_may_not() {
        for setting in [
            "training.epochs=9",
            "optimizer.learning_rate=0.5",
            "data.augment.crop_padding=1",
        ] {
            assert_eq!(outcome(setting), Ok(()));
        }
        for setting in [
            "training.seed=9",
            "data.mean=[0.9]",
            "optimizer.ema_decay=0.9",
            "training.patience=2",
        ] {
            let (key, _) = setting.split_once('=').unwrap();
            assert!(outcome(setting).unwrap_err().contains(key), "{setting}");
        }
    }
}
