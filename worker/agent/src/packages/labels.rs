//! The labels by which the scheduler knows whose packages this node can install.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};

use convoy_common::limits::MAX_LABELS;
use convoy_common::scheduling::{PLATFORM_LABEL, PLATFORM_PREFIX, UV_LABEL};
use convoy_packages::Uv;
use convoy_process::python::find_python;

use crate::sandbox::PythonInstallation;

/// Adds each label unless the configuration sets it or the labels are at their limit. `python` is
/// the configured one. This call blocks.
pub(crate) fn add_to(labels: &mut BTreeMap<String, String>, python: Option<&Path>) {
    let (name, value) = UV_LABEL;
    let uv = if has_uv(python) { value } else { "no" };
    let platform = platform().map(|platform| (PLATFORM_LABEL, platform));
    for (name, value) in [(name, uv.to_owned())].into_iter().chain(platform) {
        if labels.len() < MAX_LABELS {
            labels.entry(name.to_owned()).or_insert(value);
        }
    }
}

/// Looks where an installation does, which includes the folder of the real interpreter.
fn has_uv(python: Option<&Path>) -> bool {
    let interpreter = || PythonInstallation::query(&find_python(python).ok()?).ok();
    Uv::find(None).is_ok()
        || interpreter().is_some_and(|found| Uv::find(Some(&found.executable)).is_ok())
}

/// The newest platform tag of the wheels that run here. `None` on a system without `getconf`.
fn platform() -> Option<String> {
    let mut command = Command::new("getconf");
    command.arg("GNU_LIBC_VERSION").stdin(Stdio::null());
    let text = String::from_utf8(command.output().ok()?.stdout).ok()?;
    let minor = text.trim().strip_prefix("glibc 2.")?.split('.').next()?;
    Some(format!("{PLATFORM_PREFIX}{minor}"))
}
