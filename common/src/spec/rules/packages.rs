//! Cross-field validation of a job spec's `[packages]`, the Python environment of a script or
//! command.

use super::{Finding, JobSpec, path};
use crate::diagnostic::Code;

pub(super) fn check(spec: &JobSpec) -> Option<Finding> {
    let packages = spec.packages.as_ref()?;
    if !spec.has_code() {
        let finding = Finding::key(
            path("packages"),
            "only applies to jobs with [python] or [command]",
        );
        return Some(finding.note("remove [packages], since this job doesn't use Python"));
    }
    if packages.environment.is_some() {
        let has_other_keys = packages.file.is_some()
            || packages.python_version.is_some()
            || packages.platform.is_some()
            || packages.workspace_member.is_some()
            || !packages.extras.is_empty();
        let finding = Finding::value(
            path("packages.environment"),
            "selects a preinstalled environment, so it can't be combined with other keys of \
             [packages]",
        );
        return has_other_keys
            .then(|| finding.note("remove this key, or the other keys of [packages]"));
    }
    let Some(file) = &packages.file else {
        let finding = Finding::key(path("packages"), "must set either `file` or `environment`")
            .with_code(Code::INVALID_VALUE);
        return Some(
            finding.note("set file = \"requirements.txt\", for example, or remove the table"),
        );
    };
    if packages.workspace_member.is_some() && !file.ends_with("uv.lock") {
        let finding = Finding::value(
            path("packages.workspace_member"),
            "needs a uv.lock in packages.file",
        );
        return Some(finding.note("remove this key, or change packages.file"));
    }
    let is_project = file.ends_with("uv.lock") || file.ends_with("pyproject.toml");
    let finding = Finding::value(
        path("packages.extras"),
        "needs a uv.lock or pyproject.toml in packages.file",
    );
    (!is_project && !packages.extras.is_empty())
        .then(|| finding.note("remove the extras, or change packages.file"))
}
