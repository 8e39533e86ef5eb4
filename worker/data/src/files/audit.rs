//! What readers used and left out while a command checks a dataset. Workers keep no such record.

use std::cmp::Reverse;
use std::collections::{BTreeMap, HashSet};
use std::fmt::Display;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};

use super::archive::normalised;
use super::{CURRENT, Files, locked};

/// The one kind of file that is left out without a warning: a README or a licence.
pub(crate) const DOCUMENT: &str = "document";
/// For one noun.
const MAX_LINES: usize = 8;
/// That a note shows.
const MAX_EXAMPLES: usize = 3;

/// A count, and the first examples.
type Tally = (usize, Vec<String>);

#[derive(Debug, Default)]
pub(crate) struct Audit {
    /// Files, and the folders above them.
    used: Mutex<HashSet<PathBuf>>,
    /// By singular noun and reason.
    counts: Mutex<BTreeMap<(String, String), Tally>>,
    notes: Mutex<Vec<String>>,
    /// The lists of classes that lie with label files.
    class_lists: Mutex<Vec<LocalClasses>>,
    /// Whether no job has begun with the data.
    is_new: bool,
}

/// The list of classes that some label files were written with.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct LocalClasses {
    pub(crate) file: PathBuf,
    pub(crate) names: Vec<String>,
    /// Whether they are also read with it.
    pub(crate) is_applied: bool,
}

impl Files {
    /// The same files, with a record of what readers use and leave out.
    pub(crate) fn audited(&self, is_new: bool) -> Self {
        let audit = Audit {
            is_new,
            ..Audit::default()
        };
        Self {
            audit: Some(Arc::new(audit)),
            ..self.clone()
        }
    }

    /// Ends the record, and returns it as lines for people.
    pub(crate) fn take_notes(&self) -> Vec<String> {
        let Some(audit) = &self.audit else {
            return Vec::new();
        };
        let notes = std::mem::take(&mut *locked(&audit.notes));
        let mut notes = Vec::from_iter(notes.iter().map(|note| format!("warning: {note}")));
        let counts = std::mem::take(&mut *locked(&audit.counts));
        for ((noun, reason), (count, examples)) in shortened(counts) {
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

    /// The same files for the datasets that were opened, whose reads are not recorded.
    pub(crate) fn unaudited(self) -> Self {
        Self {
            audit: None,
            ..self
        }
    }
}

/// The largest counts of each noun, and the sum of its others.
fn shortened(counts: BTreeMap<(String, String), Tally>) -> BTreeMap<(String, String), Tally> {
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

fn with_audit<T>(work: impl FnOnce(&Audit) -> T) -> Option<T> {
    let audit = CURRENT.with_borrow(|files| files.audit.clone());
    audit.map(|audit| work(&audit))
}

pub(crate) fn is_active() -> bool {
    with_audit(|_| ()).is_some()
}

/// Runs a check whose reads don't count as a use of the files.
pub(crate) fn unrecorded<T>(check: impl FnOnce() -> T) -> T {
    Files::current().unaudited().scope(check)
}

fn key(path: &Path) -> PathBuf {
    normalised(path).unwrap_or_else(|| path.to_path_buf())
}

pub(crate) fn mark_used(path: &Path) {
    with_audit(|audit| {
        let (mut used, path) = (locked(&audit.used), key(path));
        for above in path.ancestors() {
            if !used.insert(above.to_path_buf()) {
                break;
            }
        }
    });
}

/// Whether a file was used, or one below a folder.
pub(crate) fn is_used(path: &Path) -> bool {
    with_audit(|audit| locked(&audit.used).contains(&key(path))).unwrap_or(false)
}

/// Counts a file, row or object toward the note "3 `noun`s `reason`: `example`, ...". The reason
/// has no finite verb, so that it fits any number.
pub(crate) fn count(noun: &str, reason: &str, example: impl FnOnce() -> String) {
    with_audit(|audit| {
        let mut counts = locked(&audit.counts);
        let (count, examples) = counts.entry((noun.into(), reason.into())).or_default();
        *count += 1;
        if examples.len() < MAX_EXAMPLES {
            examples.push(example());
            examples.dedup();
        }
    });
}

/// Records `list`, and returns the file of an earlier one that gives an index another name, unless
/// both are applied.
pub(crate) fn conflicting_classes(list: LocalClasses) -> Option<PathBuf> {
    with_audit(|audit| {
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

/// Adds a sentence, once.
pub(crate) fn note(sentence: String) {
    with_audit(|audit| {
        let mut notes = locked(&audit.notes);
        if !notes.contains(&sentence) {
            notes.push(sentence);
        }
    });
}

/// Refuses data that would be misread. Released builds accepted them, so the workers of a job
/// without `data.layout` go on as those did, and the job keeps its samples.
pub(crate) fn refuse<E: Display>(error: E) -> Result<(), E> {
    match CURRENT.with_borrow(|files| files.is_strict) {
        true => Err(error),
        false => {
            count("sign", "that the data are misread", || error.to_string());
            Ok(())
        }
    }
}

/// As [`refuse`], of data that released builds accepted with `data.layout` too.
pub(crate) fn refuse_new_job<E: Display>(error: E) -> Result<(), E> {
    if with_audit(|audit| audit.is_new) == Some(true) {
        return Err(error);
    }
    note(error.to_string());
    Ok(())
}
