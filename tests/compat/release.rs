//! The fixtures in `releases`, one folder for each released commit.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use serde_json::Value;
use tempfile::TempDir;

/// Fixtures stay in the git history for good, so they must be small.
const MAX_FIXTURE_BYTES: u64 = 1_000_000;

pub(crate) const RELEASES: [Release; 6] = [
    Release("45c628c"),
    Release("35a23b3"),
    Release("37a259b"),
    Release("f4179da"),
    Release("ef832ff"),
    Release("a53e51e"),
];

/// A released commit, by its short hash.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct Release(pub(crate) &'static str);

impl Release {
    fn folder(self) -> PathBuf {
        repository().join("tests/compat/releases").join(self.0)
    }

    pub(crate) fn text(self, file: &str) -> String {
        fs::read_to_string(self.folder().join(file)).unwrap()
    }

    pub(crate) fn json(self, file: &str) -> Value {
        read_json(&self.folder().join(file))
    }

    /// Extracts the files that the release stored into a temporary folder.
    pub(crate) fn unpack(self) -> TempDir {
        let folder = tempfile::tempdir().unwrap();
        let archive = self.folder().join("stored.tar.gz");
        stdout(
            Command::new("tar")
                .arg("-xzf")
                .arg(archive)
                .current_dir(&folder),
        );
        folder
    }

    /// Fails with every item of a released interface that the current one lacks.
    pub(crate) fn assert_subset(self, released: &BTreeSet<String>, current: &BTreeSet<String>) {
        assert!(!released.is_empty(), "{self:?}: nothing to compare");
        let missing = Vec::from_iter(released.difference(current));
        assert!(
            missing.is_empty(),
            "removed or changed since {}: {missing:#?}",
            self.0
        );
    }
}

/// The release `first` and all later ones.
pub(crate) fn releases_since(first: &str) -> impl Iterator<Item = Release> {
    let index = RELEASES.iter().position(|release| release.0 == first);
    RELEASES.into_iter().skip(index.unwrap())
}

pub(crate) fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

pub(crate) fn read_json(file: &Path) -> Value {
    serde_json::from_slice(&fs::read(file).unwrap()).unwrap()
}

/// Asserts that `current` has every field of `released` with the same value. Fields whose path ends
/// with an entry of `exempt` only have to exist.
pub(crate) fn assert_same_values(path: &str, released: &Value, current: &Value, exempt: &[&str]) {
    if exempt
        .iter()
        .any(|field| path.ends_with(&format!(".{field}")))
    {
        return;
    }
    match (released, current) {
        (Value::Object(released), Value::Object(current)) => {
            for (key, value) in released {
                let path = format!("{path}.{key}");
                assert!(current.contains_key(key), "{path} is missing");
                assert_same_values(&path, value, &current[key], exempt);
            }
        }
        (Value::Array(released), Value::Array(current)) if released.len() == current.len() => {
            for (released, current) in released.iter().zip(current) {
                assert_same_values(path, released, current, exempt);
            }
        }
        _ => assert_eq!(released, current, "{path}"),
    }
}

/// Runs a command that must succeed.
pub(crate) fn stdout(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{command:?}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// A command for today's `convoy` in `folder`, without the user's configuration.
pub(crate) fn convoy_command(folder: &Path, arguments: &str) -> Command {
    let mut command = harness::convoy();
    command
        .args(arguments.split_whitespace())
        .current_dir(folder)
        .env("XDG_CONFIG_HOME", folder)
        .env_remove("CONVOY_COORDINATORS");
    command
}

pub(crate) fn convoy_in(folder: &Path, arguments: &str) -> String {
    stdout(&mut convoy_command(folder, arguments))
}

pub(crate) fn convoy_json(folder: &Path, arguments: &str) -> Value {
    serde_json::from_str(&convoy_in(folder, &format!("{arguments} -o json"))).unwrap()
}

/// The rows that `convoy metrics` prints for a local run.
pub(crate) fn metric_rows(project: &Path, job: &str) -> Vec<Value> {
    let text = convoy_in(
        project,
        &format!("metrics {job} --work-dir .convoy -o json"),
    );
    text.lines()
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

#[test]
fn fixtures_stay_within_their_size_limit() {
    for release in RELEASES {
        let files = fs::read_dir(release.folder()).unwrap();
        let bytes: u64 = files
            .map(|file| file.unwrap().metadata().unwrap().len())
            .sum();
        assert!(bytes <= MAX_FIXTURE_BYTES, "{release:?} has {bytes} bytes");
    }
}
