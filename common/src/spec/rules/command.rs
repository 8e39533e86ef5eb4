//! Validates the spec of a job with `[command]`, which runs an arbitrary program instead of
//! Convoy's training steps.

use super::path;
use crate::document::Finding;
use crate::spec::command::TRAINING_KEYS;
use crate::spec::{CommandSpec, JobSpec};

/// Reports the training keys that the spec sets, since they have no effect with `[command]`.
/// `has_key` takes a dotted key.
pub(in crate::spec) fn conflicts(has_key: impl Fn(&str) -> bool) -> Vec<Finding> {
    let keys = TRAINING_KEYS.into_iter().filter(|key| has_key(key));
    let conflict = |key| Finding::key(path(key), "has no effect with [command]").note("remove it");
    keys.map(conflict).collect()
}

pub(super) fn check(spec: &JobSpec, command: &CommandSpec) -> Vec<Finding> {
    let mut findings = Vec::new();
    if command.arguments.first().is_some_and(String::is_empty) {
        let reason = "the first entry must name a program";
        findings.push(Finding::value(path("command.arguments"), reason));
    }
    let texts = [
        ("command.arguments", command.arguments.as_slice()),
        (
            "command.restart_arguments",
            command.restart_arguments.as_slice(),
        ),
        ("command.role", std::slice::from_ref(&command.role)),
    ];
    for (key, values) in texts {
        if values.iter().any(|value| value.contains('\0')) {
            findings.push(Finding::value(path(key), "must not contain NUL"));
        }
    }
    // `derive_defaults` has moved a URL from `folder` to `bucket`, so the error names `folder`.
    if spec.checkpoints.bucket.is_some() {
        let reason = "can't be a bucket in a job with [command]";
        findings.push(Finding::value(path("checkpoints.folder"), reason).note("use a local path"));
    }
    findings
}
