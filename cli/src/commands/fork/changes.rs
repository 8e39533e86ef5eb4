//! Checks which spec keys `convoy fork` may override. A fork continues from its parent's training
//! state, which must remain valid.

use convoy_cli::failure::UsageError;
use convoy_common::ledger::Audit;
use convoy_common::spec::{JobSpec, Precision};

use crate::spec_diff::{differing_keys, flatten_spec};

/// Prefixes of the keys that the training state or the sample order depends on.
const IMMUTABLE_KEYS: [&str; 22] = [
    // A fork may keep its parent's lock file, on which these would have no effect.
    "packages.file",
    "packages.python_version",
    "packages.platform",
    "packages.workspace_member",
    "packages.extras",
    "python.script",
    "python.project",
    "python.main",
    "python.form",
    "python.ranks",
    "python.sampler",
    "python.decode",
    "model.",
    "data.",
    "fork.",
    "optimizer.name",
    "training.seed",
    "training.drop_last",
    "training.short_last_batch",
    "training.evaluate_every_steps",
    "training.balance_classes",
    "training.reproducibility",
];

/// Exceptions to [`IMMUTABLE_KEYS`].
const MUTABLE_KEYS: [&str; 5] = [
    "model.dropout",
    "model.freeze_",
    "data.augment.",
    "data.on_broken",
    // More data shards need a larger cache.
    "data.cache_mb",
];

/// Rejects a change that would invalidate the parent's state or alter its meaning.
pub(super) fn check(parent: &JobSpec, fork: &JobSpec) -> anyhow::Result<()> {
    let (before, after) = (flatten_spec(parent)?, flatten_spec(fork)?);
    let has_prefix = |list: &[&str], key: &str| list.iter().any(|prefix| key.starts_with(prefix));
    // With early stopping, the best evaluation score is part of the state.
    let is_ranking =
        |key: &str| parent.training.patience.is_some() && key.starts_with("training.best_");
    let mut changed = differing_keys(&[&before, &after]).into_iter();
    let immutable_key = changed.find(|key| {
        let is_listed = has_prefix(&IMMUTABLE_KEYS, key) && !has_prefix(&MUTABLE_KEYS, key);
        is_listed || is_ranking(key)
    });
    // Find a setting that adds tensors to the state and is enabled in only one of the two specs.
    let mut pairs = optional_state(parent).into_iter().zip(optional_state(fork));
    let toggled_key = pairs
        .find(|(before, after)| before != after)
        .map(|((key, _), _)| key);
    let change = match (immutable_key, toggled_key) {
        (Some("model.freeze"), _) => {
            "change model.freeze, but it can unfreeze the backbone with model.freeze_epochs"
                .to_owned()
        }
        (Some(key), _) => format!("change {key}"),
        (None, Some(key)) => format!("switch {key} on or off"),
        (None, None) => return Ok(()),
    };
    let hint = match parent.python {
        Some(_) => {
            "download them with `convoy fetch` and load them where the script builds its model"
        }
        None => "add --set model.init=JOB to `convoy run` or `convoy submit`",
    };
    Err(UsageError::new(format!(
        "a fork can't {change}. A fork continues from the original job's training state"
    ))
    .hint(format!("to start a new job from the weights alone, {hint}"))
    .into())
}

/// Checks that a fork can continue a parent that has finished after `step` steps. With early
/// stopping, the fork needs further steps and, if the parent stopped early, more patience. The
/// error's headline lacks its subject, the checkpoint. `has_steps_left` is about the fork.
pub(super) fn check_finished_parent(
    parent: &JobSpec,
    fork: &JobSpec,
    step: u64,
    audit: &Audit,
    has_steps_left: bool,
) -> Result<(), UsageError> {
    let has_patience = parent.training.patience.is_some();
    if !step.is_multiple_of(audit.steps_per_epoch) && (has_patience || parent.has_ranks()) {
        // The epoch can't be continued: its evaluation has already counted towards the patience, or
        // the script has already ended it.
        return Err(
            UsageError::new("ended in the middle of an epoch and can't be continued")
                .hint("fork an earlier checkpoint with --step"),
        );
    }
    if parent.runs_trainer_loop() && !has_patience && step < audit.total_steps {
        return Err(UsageError::new("is where the script stopped the training")
            .hint("fork an earlier checkpoint with --step"));
    }
    if !has_patience {
        return Ok(());
    }
    // `audit` is the parent's, so `total_steps` is the length that the parent had planned.
    let ended_early = step < audit.total_steps;
    if has_steps_left && (!ended_early || fork.training.patience > parent.training.patience) {
        return Ok(());
    }
    let key = if ended_early {
        "training.patience"
    } else {
        fork.training.length_key()
    };
    Err(UsageError::new("has nothing left to train").hint(format!("raise {key} with --set")))
}

/// Allows a change of `model.freeze_epochs` only if neither the old nor the new value is before the
/// fork point, because the optimizer counts the backbone's updates from that epoch.
pub(super) fn check_freeze_epochs(
    parent: &JobSpec,
    fork: &JobSpec,
    started_epochs: u64,
) -> Result<(), UsageError> {
    // Without `freeze_epochs` the backbone never thaws, which `u64::MAX` stands for.
    let [old_epoch, new_epoch] =
        [parent, fork].map(|spec| spec.model.freeze_epochs.map_or(u64::MAX, u64::from));
    if old_epoch == new_epoch || old_epoch.min(new_epoch) >= started_epochs {
        return Ok(());
    }
    Err(match old_epoch < started_epochs {
        true => UsageError::new(
            "a fork can't change model.freeze_epochs after the backbone was unfrozen",
        )
        .hint("fork an earlier checkpoint with --step"),
        false => UsageError::new(
            "a fork can't unfreeze the backbone in an epoch that the original job has already \
             started",
        )
        .hint(format!(
            "set model.freeze_epochs to {started_epochs} or more"
        )),
    })
}

/// The settings that add tensors to the state, and whether each is enabled.
fn optional_state(spec: &JobSpec) -> [(&'static str, bool); 4] {
    let optimizer = spec.optimizer.as_ref();
    let has_average = optimizer.is_some_and(|optimizer| optimizer.ema_decay.is_some());
    let has_momentum = optimizer.is_some_and(|optimizer| optimizer.momentum > 0.0);
    [
        ("optimizer.ema_decay", has_average),
        ("optimizer.momentum", has_momentum),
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

    fn check_override(setting: &str) -> Result<(), String> {
        let text = include_bytes!("../../../../deploy/examples/fashion-mnist.toml");
        let parent = parse_spec(text, "job.toml", &[]).unwrap();
        let fork = parse_spec(text, "job.toml", &[setting.parse().unwrap()]).unwrap();
        check(&parent, &fork).map_err(|error| error.to_string())
    }

    #[test]
    fn parameters_may_change_but_not_the_script() {
        let text = b"name = 'a'\npython.script = 'a.py'\ncheckpoints.folder = 'c'\n\
                     training = { epochs = 1, global_batch = 4 }";
        let spec = |setting: &str| parse_spec(text, "a.toml", &[setting.parse().unwrap()]).unwrap();
        let parent = spec("python.parameters.rate=1");
        check(&parent, &spec("python.parameters.rate=2")).unwrap();
        let error = check(&parent, &spec("python.script=b.py")).unwrap_err();
        assert!(error.to_string().contains("`convoy fetch`"), "{error}");
    }

    #[test]
    fn cache_may_change_but_not_the_shuffle_window() {
        let text = b"name = 'a'\ncheckpoints.folder = 'c'\n\
                     python = { script = 'a.py', decode = true }\n\
                     data = { format = 'raw', train = 's3://data/a.tar' }\n\
                     training = { epochs = 1, global_batch = 4 }";
        let spec = |setting: &str| parse_spec(text, "a.toml", &[setting.parse().unwrap()]).unwrap();
        let parent = spec("training.epochs=1");
        check(&parent, &spec("data.cache_mb=50000")).unwrap();
        let error = check(&parent, &spec("data.shuffle_mb=7")).unwrap_err();
        assert!(error.to_string().contains("data.shuffle_mb"), "{error}");
    }

    #[test]
    fn freeze_epochs_may_change_only_before_unfreezing() {
        let spec = |epochs| {
            let text = include_bytes!("../../../../deploy/examples/fashion-mnist.toml");
            let mut spec = parse_spec(text, "job.toml", &[]).unwrap();
            spec.model.freeze_epochs = epochs;
            spec
        };
        let is_allowed = |parent, fork| check_freeze_epochs(&spec(parent), &spec(fork), 3).is_ok();
        assert!(is_allowed(None, Some(3)) && is_allowed(Some(1), Some(1)));
        assert!(!is_allowed(None, Some(2)) && !is_allowed(Some(2), None));
    }

    #[test]
    fn only_keys_that_the_state_does_not_depend_on_may_change() {
        for setting in [
            "training.epochs=9",
            "training.global_batch=512",
            "optimizer.learning_rate=0.5",
            "data.augment.crop_padding=1",
        ] {
            assert_eq!(check_override(setting), Ok(()));
        }
        for setting in [
            "training.seed=9",
            "data.mean=[0.9]",
            "optimizer.ema_decay=0.9",
            "training.patience=2",
        ] {
            let (key, _) = setting.split_once('=').unwrap();
            assert!(
                check_override(setting).unwrap_err().contains(key),
                "{setting}"
            );
        }
    }
}
