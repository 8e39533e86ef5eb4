//! The uv settings of a project that say how its dependencies are built. They are pinned in the
//! lock file, because the build of the dependencies does not see the job's code.

use std::path::Path;

use toml::{Table, Value};

use crate::Lock;
use crate::resolution::read_text;

/// With these, a package is built against the other packages of its environment.
const NO_ISOLATION_KEYS: [&str; 2] = ["no-build-isolation", "no-build-isolation-package"];
const EXTRA_DEPENDENCIES_KEY: &str = "extra-build-dependencies";
/// Indexes are not among these: they may hold passwords, and the lock file has the addresses.
const OTHER_KEYS: [&str; 8] = [
    "build-constraint-dependencies",
    "config-settings",
    "config-settings-package",
    "extra-build-variables",
    "no-binary",
    "no-binary-package",
    "no-build",
    "no-build-package",
];

/// Reads the settings of the project in `folder`, whose packages are `lock`. A file that is not
/// valid TOML has none; uv reports it.
pub(crate) fn read(folder: &Path, lock: &Lock) -> Table {
    let parse = |name: &str| read_text(&folder.join(name))?.parse::<Table>().ok();
    let from_project = || {
        let project = parse("pyproject.toml")?;
        project.get("tool")?.get("uv")?.as_table().cloned()
    };
    let all = parse("uv.toml").or_else(from_project).unwrap_or_default();
    let is_build_setting = |key: &str| {
        key == EXTRA_DEPENDENCIES_KEY
            || NO_ISOLATION_KEYS.contains(&key)
            || OTHER_KEYS.contains(&key)
    };
    let mut settings = Table::from_iter(all.into_iter().filter(|(key, _)| is_build_setting(key)));
    if let Some(Value::Table(packages)) = settings.get_mut(EXTRA_DEPENDENCIES_KEY) {
        let lists = packages
            .iter_mut()
            .filter_map(|(_, list)| list.as_array_mut());
        for dependency in lists.flatten() {
            if let Some(requirement) = runtime_requirement(dependency, lock) {
                *dependency = requirement.into();
            }
        }
    }
    settings
}

pub(crate) fn has_build_without_isolation(lock: &Lock) -> bool {
    NO_ISOLATION_KEYS
        .iter()
        .any(|key| lock.build_settings.contains_key(*key))
}

/// Replaces `match-runtime` with the version in `lock`. uv would ask that package's index, which it
/// can't tell from a `pylock.toml`.
fn runtime_requirement(dependency: &Value, lock: &Lock) -> Option<String> {
    if !dependency.get("match-runtime")?.as_bool()? {
        return None;
    }
    let name = dependency.get("requirement")?.as_str()?;
    Some(format!("{name}=={}", lock.only_version_of(name)?))
}
