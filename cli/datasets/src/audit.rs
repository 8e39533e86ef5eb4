//! Records which files dataset readers use and what they skip, so that a CLI command that checks a
//! dataset can print warnings. Inactive in workers.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::archive::normalised;
use super::{Files, locked};

/// The noun for READMEs and licences, the only skipped files that get a note instead of a warning.
pub(crate) const DOCUMENT: &str = "document";
/// Maximum number of distinct reasons reported per noun.
const MAX_LINES: usize = 8;
/// Maximum number of examples per message.
const MAX_EXAMPLES: usize = 3;

/// A count, and the first examples.
type Tally = (usize, Vec<String>);

/// Where readers report what they use, skip and would misread.
#[derive(Clone, Debug, Default)]
pub(crate) struct Audit {
    record: Option<Arc<Record>>,
    /// See [`Audit::reject_if_strict`].
    is_strict: bool,
}

#[derive(Debug, Default)]
struct Record {
    /// Used files and their ancestor folders.
    used: Mutex<HashSet<PathBuf>>,
    /// Keyed by `(singular noun, reason)`.
    counts: Mutex<BTreeMap<(String, String), Tally>>,
    notes: Mutex<Vec<String>>,
    /// The class lists found next to label files.
    class_lists: Mutex<Vec<LocalClasses>>,
    /// Whether no job has started with this data yet.
    is_new_job: bool,
}

/// The list of classes that some label files were written with.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LocalClasses {
    pub(crate) file: PathBuf,
    pub(crate) names: Vec<String>,
    /// Whether the label files are also read with this list.
    pub(crate) is_applied: bool,
}

impl Files {
    /// Enables recording of what readers use and skip.
    pub(crate) fn audited(&self, is_new_job: bool) -> Self {
        let record = Record {
            is_new_job,
            ..Record::default()
        };
        let mut files = self.clone();
        files.audit.record = Some(Arc::new(record));
        files
    }

    /// Drains the record and formats it as messages for the user.
    pub(crate) fn take_notes(&self) -> Vec<String> {
        let Some(audit) = &self.audit.record else {
            return Vec::new();
        };
        let notes = std::mem::take(&mut *locked(&audit.notes));
        let mut notes = Vec::from_iter(notes.iter().map(|note| format!("warning: {note}")));
        let counts = std::mem::take(&mut *locked(&audit.counts));
        for ((noun, reason), (count, examples)) in merge_small_counts(counts) {
            let plural = if count == 1 { "" } else { "s" };
            let more = match count - examples.len() {
                0 => String::new(),
                more => format!(" and {more} more"),
            };
            let examples = examples.join(", ");
            let level = if noun == DOCUMENT { "note" } else { "warning" };
            notes.push(format!(
                "{level}: {count} {noun}{plural} {reason}: {examples}{more}"
            ));
        }
        *locked(&audit.used) = HashSet::new();
        notes
    }

    /// Disables recording, for open datasets and for checks whose reads don't count as a use.
    pub(crate) fn unaudited(&self) -> Self {
        let mut files = self.clone();
        files.audit.record = None;
        files
    }

    /// Makes readers reject data that they would otherwise misread.
    pub(crate) fn strict(mut self, is_strict: bool) -> Self {
        self.audit.is_strict |= is_strict;
        self
    }
}

/// Keeps the `MAX_LINES` largest counts of each noun, and merges the rest into one.
fn merge_small_counts(
    counts: BTreeMap<(String, String), Tally>,
) -> BTreeMap<(String, String), Tally> {
    let mut counts = Vec::from_iter(counts);
    counts.sort_by_key(|(_, (count, _))| Reverse(*count));
    let (mut shortened, mut lines) = (BTreeMap::<_, Tally>::new(), BTreeMap::<_, usize>::new());
    for ((noun, mut reason), (count, examples)) in counts {
        let line = lines.entry(noun.clone()).or_default();
        *line += 1;
        if *line > MAX_LINES {
            reason = "elsewhere, likewise left out".to_owned();
        }
        let tally = shortened.entry((noun, reason)).or_insert((0, examples));
        tally.0 += count;
    }
    shortened
}

fn key(path: &Path) -> PathBuf {
    normalised(path).unwrap_or_else(|| path.to_path_buf())
}

impl Audit {
    fn with_record<T>(&self, work: impl FnOnce(&Record) -> T) -> Option<T> {
        self.record.as_deref().map(work)
    }

    pub(crate) fn is_active(&self) -> bool {
        self.with_record(|_| ()).is_some()
    }

    pub(crate) fn mark_used(&self, path: &Path) {
        self.with_record(|audit| {
            let (mut used, path) = (locked(&audit.used), key(path));
            for ancestor in path.ancestors() {
                if !used.insert(ancestor.to_path_buf()) {
                    break;
                }
            }
        });
    }

    /// Whether the file, or any file under the folder, was used.
    pub(crate) fn is_used(&self, path: &Path) -> bool {
        self.with_record(|audit| locked(&audit.used).contains(&key(path)))
            .unwrap_or(false)
    }

    /// Counts a file, row or object toward the message "3 `noun`s `reason`: `example`, ...". `reason`
    /// must read correctly after both a singular and a plural noun.
    pub(crate) fn count(&self, noun: &str, reason: &str, example: impl FnOnce() -> String) {
        self.with_record(|audit| {
            let mut counts = locked(&audit.counts);
            let (count, examples) = counts.entry((noun.into(), reason.into())).or_default();
            *count += 1;
            if examples.len() < MAX_EXAMPLES {
                examples.push(example());
                examples.dedup();
            }
        });
    }

    /// Records `list`, and returns the file of an earlier list that names some class index differently.
    /// Two lists that are both applied never conflict.
    pub(crate) fn conflicting_classes(&self, list: LocalClasses) -> Option<PathBuf> {
        self.with_record(|audit| {
            let mut lists = locked(&audit.class_lists);
            let conflicts = |other: &&LocalClasses| {
                !(list.is_applied && other.is_applied)
                    && list.names.iter().zip(&other.names).any(|(a, b)| a != b)
            };
            let other = lists.iter().find(conflicts).map(|other| other.file.clone());
            lists.push(list);
            lists.dedup();
            other
        })?
    }

    /// Adds a warning, unless it is a duplicate.
    pub(crate) fn warn(&self, message: String) {
        self.with_record(|audit| {
            let mut notes = locked(&audit.notes);
            if !notes.contains(&message) {
                notes.push(message);
            }
        });
    }

    /// Rejects data that would be misread, or only warns if not in strict mode. Released builds
    /// accepted such data, so workers of a job without `data.layout` still do, and the job keeps its
    /// samples.
    pub(crate) fn reject_if_strict<E: Display>(&self, error: E) -> Result<(), E> {
        match self.is_strict {
            true => Err(error),
            false => {
                self.count("sign", "that the data are misread", || error.to_string());
                Ok(())
            }
        }
    }

    /// Like [`Self::reject_if_strict`], for data that released builds accepted even with `data.layout`. Fails
    /// only for a new job.
    pub(crate) fn reject_if_new_job<E: Display>(&self, error: E) -> Result<(), E> {
        if self.with_record(|audit| audit.is_new_job) == Some(true) {
            return Err(error);
        }
        self.warn(error.to_string());
        Ok(())
    }
}
