//! What a job asks of the scheduler. None of it is in the spec, since none of it changes the
//! result.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

/// The label that names a node's GPU model. Agents set it unless their configuration does.
pub const GPU_LABEL: &str = "gpu";

/// A job makes room by shrinking and pausing jobs of a lower priority.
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
#[expect(missing_docs, reason = "each is what its name says")]
pub enum Priority {
    Low,
    #[default]
    Normal,
    High,
}

/// A word that is no priority.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a priority is high, normal or low")]
pub struct InvalidPriority;

impl Priority {
    /// Highest first.
    pub const ALL: [Self; 3] = [Self::High, Self::Normal, Self::Low];
}

impl FromStr for Priority {
    type Err = InvalidPriority;

    fn from_str(text: &str) -> Result<Self, InvalidPriority> {
        let named = |priority: &Self| priority.to_string().eq_ignore_ascii_case(text);
        Self::ALL.into_iter().find(named).ok_or(InvalidPriority)
    }
}

/// `N` or `MIN:MAX` workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct WorkerRange {
    /// None for a plain `N`, which also keeps the job in order among its owner's plain jobs.
    pub min: Option<u32>,
    /// `N` or `MAX`.
    pub max: u32,
}

/// Why a text or two numbers are no range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[expect(missing_docs, reason = "the message of each case says what it is")]
pub enum InvalidRange {
    #[error("give a number of workers from 1 on, such as 4, or a range, such as 2:8")]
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
    pub fn least(self) -> u32 {
        self.min.unwrap_or(self.max)
    }

    /// The range, if its ends are in order.
    ///
    /// # Errors
    /// If they are not.
    pub fn ordered(self) -> Result<Self, InvalidRange> {
        match (self.least(), self.max) {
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
        Self { min, max }.ordered()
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

/// What a job asks for beside its largest number of workers.
///
/// **Boundary:** kept in logs and snapshots.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobRequest {
    /// See [`WorkerRange::min`].
    pub min_workers: Option<u32>,
    /// As it was submitted or changed; waiting raises it only within the scheduler.
    pub priority: Priority,
    /// Labels that each of its nodes must have.
    pub required_labels: BTreeMap<String, String>,
}

impl JobRequest {
    /// Whether it asks for nothing that clusters before version 5 lack.
    #[must_use]
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    /// Whether a node with these labels will do. Case is ignored in values, and a part of the
    /// words will do for a GPU: `h100` matches `NVIDIA H100 80GB HBM3`.
    #[must_use]
    pub fn matches(&self, labels: &BTreeMap<String, String>) -> bool {
        self.required_labels.iter().all(|(key, wanted)| {
            labels.get(key).is_some_and(|value| {
                value.eq_ignore_ascii_case(wanted) || (key == GPU_LABEL && has_words(value, wanted))
            })
        })
    }

    /// `gpu=h100, rack=r1`.
    #[must_use]
    pub fn labels_text(&self) -> String {
        let labels = self.required_labels.iter();
        Vec::from_iter(labels.map(|(key, value)| format!("{key}={value}"))).join(", ")
    }
}

fn has_words(text: &str, wanted: &str) -> bool {
    let words = |text| str::split(text, [' ', '-', '_']);
    words(wanted).all(|wanted| words(text).any(|word| word.eq_ignore_ascii_case(wanted)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn range_is_written_as_it_was_read() {
        for text in ["4", "1:1", "2:8"] {
            assert_eq!(text.parse::<WorkerRange>().unwrap().to_string(), text);
        }
        for text in ["", "0", "0:2", ":2", "2:", "2-8", "1:2:3", "8:2"] {
            assert!(text.parse::<WorkerRange>().is_err(), "{text}");
        }
    }

    #[test]
    fn whole_words_of_a_gpu_model_match_it() {
        let matches = |key: &str, wanted: &str, value: &str| {
            let labels = |value: &str| BTreeMap::from([(key.to_owned(), value.to_owned())]);
            let request = JobRequest {
                required_labels: labels(wanted),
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
