//! A job's scheduling requirements: worker count, priority and node labels. They are not part of
//! the spec because they don't affect the result.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::spec::PackagesSpec;

/// The label that names a node's GPU model. Agents set it unless their configuration does.
pub const GPU_LABEL: &str = "gpu";

/// The label that an admin sets if the nodes have several kinds of CPU.
pub const CPU_LABEL: &str = "cpu";

/// The name and value of the label that an agent sets if it runs the jobs of members (non-admin
/// users) in a sandbox. A member's job requires this label if it has a script, or a model with
/// operators outside the allowlist.
pub const SANDBOX_LABEL: (&str, &str) = ("convoy/sandbox", "yes");

/// The name and value of the label for a node whose machine may vanish with its disk at any time.
pub const EPHEMERAL_LABEL: (&str, &str) = ("convoy/ephemeral", "yes");

/// The name and value of the label that an agent sets if it finds uv. A job that brings its
/// packages requires it. An agent without uv sets another value.
pub const UV_LABEL: (&str, &str) = ("convoy/uv", "yes");

/// The label that names the newest platform of wheels that a node runs, such as `manylinux_2_35`.
pub const PLATFORM_LABEL: &str = "convoy/platform";

/// A platform tag of wheels, without the minor version of glibc (PEP 600).
pub const PLATFORM_PREFIX: &str = "manylinux_2_";

/// The prefix of the labels that a node has for its named Python environments.
pub const ENVIRONMENT_LABEL_PREFIX: &str = "convoy/environment/";

/// The label of the nodes that have the Python environment `name`, and its value.
#[must_use]
pub fn environment_label(name: &str) -> (String, String) {
    (
        format!("{ENVIRONMENT_LABEL_PREFIX}{name}"),
        "yes".to_owned(),
    )
}

/// The version of glibc that a platform tag of wheels stands for: 35 for `manylinux_2_35`.
#[must_use]
pub fn glibc_minor_version(platform: &str) -> Option<u8> {
    platform.strip_prefix(PLATFORM_PREFIX)?.parse().ok()
}

/// A job can preempt (shrink or pause) jobs of lower priority.
#[derive(
    Clone,
    Copy,
    Debug,
    Default,
    PartialEq,
    Eq,
    PartialOrd,
    Ord,
    Serialize,
    Deserialize,
    strum::Display,
)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Priority {
    Low,
    #[default]
    Normal,
    High,
}

/// A string that is not a valid priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the priority must be high, normal or low")]
pub struct InvalidPriority;

impl Priority {
    /// Highest first.
    pub const ALL: [Self; 3] = [Self::High, Self::Normal, Self::Low];
}

impl FromStr for Priority {
    type Err = InvalidPriority;

    fn from_str(text: &str) -> Result<Self, InvalidPriority> {
        let matches_text = |priority: &Self| priority.to_string().eq_ignore_ascii_case(text);
        Self::ALL
            .into_iter()
            .find(matches_text)
            .ok_or(InvalidPriority)
    }
}

/// `N` or `MIN:MAX` workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerRange {
    /// `None` for a plain `N`. A user's jobs with a plain `N` keep their order in the queue.
    pub min: Option<u32>,
    /// `N` or `MAX`.
    pub max: u32,
}

/// Why a worker range is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum InvalidRange {
    #[error("expected a positive number of workers, such as 4, or a range, such as 2:8")]
    Malformed,
    #[error("the minimum of {min} workers is above the maximum of {max}: swap them")]
    Reversed { min: u32, max: u32 },
}

impl WorkerRange {
    /// A plain `N`.
    #[must_use]
    pub fn exactly(workers: u32) -> Self {
        Self {
            min: None,
            max: workers,
        }
    }

    /// The workers that the job needs to start.
    #[must_use]
    pub fn min_workers(self) -> u32 {
        self.min.unwrap_or(self.max)
    }

    /// Returns the range if it is valid.
    ///
    /// # Errors
    /// If the minimum exceeds the maximum.
    pub fn validated(self) -> Result<Self, InvalidRange> {
        match (self.min_workers(), self.max) {
            (min, max) if min > max => Err(InvalidRange::Reversed { min, max }),
            _ => Ok(self),
        }
    }
}

impl FromStr for WorkerRange {
    type Err = InvalidRange;

    fn from_str(text: &str) -> Result<Self, InvalidRange> {
        let number = |text: &str| {
            let number = text.parse().ok().filter(|number| *number > 0);
            number.ok_or(InvalidRange::Malformed)
        };
        let (min, max) = match text.split_once(':') {
            Some((min, max)) => (Some(number(min)?), number(max)?),
            None => (None, number(text)?),
        };
        Self { min, max }.validated()
    }
}

impl fmt::Display for WorkerRange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.min {
            Some(min) => write!(f, "{min}:{}", self.max),
            None => self.max.fmt(f),
        }
    }
}

/// A job's scheduling requirements, other than its maximum number of workers.
///
/// **Boundary:** stored in the Raft log and snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRequest {
    /// See [`WorkerRange::min`].
    pub min_workers: Option<u32>,
    /// The priority set by the user. The scheduler treats a long-waiting job as more urgent, but
    /// does not change this field.
    pub priority: Priority,
    /// Labels that each of its nodes must have.
    pub required_labels: BTreeMap<String, String>,
    /// How long the job may hold slots, since its submission or the last `convoy resume`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub time_limit_s: Option<u64>,
}

impl JobRequest {
    /// Whether nothing special is requested. Clusters before version 5 support only such requests.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a node's labels satisfy the request. Values are case-insensitive, and a GPU matches
    /// by a subset of its words: `h100` matches `NVIDIA H100 80GB HBM3`. A platform matches later
    /// ones.
    #[must_use]
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.required_labels.iter().all(|(key, required)| {
            let Some(value) = labels.get(key) else {
                // An agent that could not set these may still install packages.
                return key == UV_LABEL.0 || key == PLATFORM_LABEL;
            };
            value.eq_ignore_ascii_case(required)
                || (key == GPU_LABEL && has_words(value, required))
                || (key == PLATFORM_LABEL && is_later_platform(value, required))
        })
    }

    /// Keeps the job off nodes that can't install these packages.
    pub fn require_packages(&mut self, packages: Option<&PackagesSpec>) {
        let Some(packages) = packages.filter(|packages| packages.file.is_some()) else {
            return;
        };
        let (name, value) = UV_LABEL;
        let labels = &mut self.required_labels;
        labels.insert(name.to_owned(), value.to_owned());
        if let Some(platform) = &packages.platform {
            labels.insert(PLATFORM_LABEL.to_owned(), platform.clone());
        }
    }

    #[must_use]
    pub fn requires_uv(&self) -> bool {
        self.required_labels.contains_key(UV_LABEL.0)
    }

    /// Keeps the job off nodes without a sandbox.
    pub fn require_sandbox(&mut self) {
        let (name, value) = SANDBOX_LABEL;
        self.required_labels
            .insert(name.to_owned(), value.to_owned());
    }

    /// Formats the required labels as `gpu=h100, rack=r1`.
    #[must_use]
    pub fn labels_text(&self) -> String {
        let labels = self.required_labels.iter();
        Vec::from_iter(labels.map(|(key, value)| format!("{key}={value}"))).join(", ")
    }
}

fn is_later_platform(platform: &str, other: &str) -> bool {
    let versions = glibc_minor_version(platform).zip(glibc_minor_version(other));
    versions.is_some_and(|(version, other)| version > other)
}

/// Whether every word of `required` is also a word of `text`, ignoring case.
fn has_words(text: &str, required: &str) -> bool {
    let words = |text| str::split(text, [' ', '-', '_']);
    words(required).all(|required| words(text).any(|word| word.eq_ignore_ascii_case(required)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_round_trip_and_invalid_ones_are_rejected() {
        for text in ["4", "1:1", "2:8"] {
            assert_eq!(text.parse::<WorkerRange>().unwrap().to_string(), text);
        }
        for text in ["", "0", "0:2", ":2", "2:", "2-8", "1:2:3", "8:2"] {
            assert!(text.parse::<WorkerRange>().is_err(), "{text}");
        }
    }

    #[test]
    fn gpu_label_matches_by_whole_words() {
        let matches = |key: &str, required: &str, value: &str| {
            let labels = |value: &str| BTreeMap::from([(key.to_owned(), value.to_owned())]);
            let request = JobRequest {
                required_labels: labels(required),
                ..JobRequest::default()
            };
            request.matches(&labels(value))
        };
        assert!(matches("gpu", "h100", "NVIDIA H100 80GB HBM3"));
        assert!(matches("gpu", "a100-80gb", "NVIDIA A100-SXM4-80GB"));
        assert!(!matches("gpu", "a10", "NVIDIA A100-SXM4-80GB"));
        assert!(!matches("rack", "r1", "r1-spare"));
    }
}
