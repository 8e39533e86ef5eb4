//! Parses a bucket listing into the checkpoints, records and inputs of each job. The crate's
//! documentation describes the object names; objects with other names are ignored.

use std::collections::BTreeMap;
use std::fmt;

use convoy_checkpoint::{MANIFEST_FILE, Manifest, SliceIdentity};
use convoy_common::ids::JobId;
use convoy_common::owner::OwnerToken;
use convoy_stores::RemoteFile;

use crate::inputs::{StoredInput, parse_input_name};

pub(crate) const RECORD_PREFIX: &str = "record-";
pub(crate) const PROVISIONAL_RECORD: &str = "provisional-record";
pub(crate) const CONTINUED_PREFIX: &str = "continued-";
pub(crate) const DATA_LIST: &str = "data-list";
pub(crate) const BEGAN_PREFIX: &str = "began-";

/// The objects of one job. All lists are sorted by name, which puts a manifest before its slices.
#[derive(Clone, Debug, Default)]
pub struct JobFolder {
    /// See [`folder_name`].
    pub name: String,
    /// The manifest and slices of each checkpoint, including incomplete ones.
    pub(crate) checkpoints: BTreeMap<CheckpointName, Vec<RemoteFile>>,
    pub(crate) records: Vec<RemoteFile>,
    /// A record written before the first manifest, in case the job ends before it has written a
    /// regular record.
    pub(crate) provisional_record: Option<RemoteFile>,
    /// The empty `continued-*` and `began-*` objects, whose names carry their information.
    pub(crate) marks: Vec<RemoteFile>,
    /// The highest step from which another job continues this one.
    pub continued: Option<u64>,
    /// See [`crate::CheckpointBucket::mark_began`]. Older releases did not write it.
    pub began_unix_ms: Option<u64>,
    pub(crate) inputs: Vec<StoredInput>,
    /// The list of the job's data files, if the data is remote.
    pub(crate) data_list: Option<RemoteFile>,
}

/// The name of a checkpoint's folder. Sorts in the order of writing.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CheckpointName {
    pub(crate) generation: u64,
    pub(crate) step: u64,
    pub(crate) epoch: u32,
    pub(crate) digest: u64,
    pub(crate) is_final: bool,
}

/// The name of a job's folder. The token distinguishes jobs that have the same id.
#[must_use]
pub fn folder_name(job: &JobId, token: OwnerToken) -> String {
    format!("{job}.{token}")
}

/// Identifies a checkpoint by the BLAKE3 digests of its slices.
// `OwnerToken::from_parts` serves only as a 64-bit hash function here.
pub fn slices_digest<'a>(digests: impl Iterator<Item = &'a [u8]>) -> u64 {
    OwnerToken::from_parts(&Vec::from_iter(digests)).0
}

impl JobFolder {
    /// The number in the job's id (`NAME-NUMBER`), or `None` if its name is not `job_name`.
    #[must_use]
    pub fn number(&self, job_name: &str) -> Option<u64> {
        let (job, _) = self.name.rsplit_once('.')?;
        job.strip_prefix(job_name)?.strip_prefix('-')?.parse().ok()
    }

    /// The path of the complete checkpoint with this [`slices_digest`].
    #[must_use]
    pub fn find(&self, digest: u64) -> Option<String> {
        let name = self.complete().find(|name| name.digest == digest)?;
        Some(format!("{}/{name}", self.name))
    }

    /// The highest step of a complete checkpoint.
    #[must_use]
    pub fn last_step(&self) -> Option<u64> {
        self.complete().map(|name| name.step).max()
    }

    /// Whether the checkpoint at the job's end is complete.
    #[must_use]
    pub fn has_final_model(&self) -> bool {
        self.complete().any(|name| name.is_final)
    }

    /// The checkpoints that have their manifest and all slices, in the order of writing.
    pub(crate) fn complete(&self) -> impl DoubleEndedIterator<Item = &CheckpointName> {
        let checkpoints = self.checkpoints.iter();
        checkpoints.filter_map(|(name, files)| is_complete(files).then_some(name))
    }

    /// The newest regular record, or else the provisional one. The provisional record counts only
    /// once a checkpoint is complete.
    pub(crate) fn newest_record(&self) -> Option<&RemoteFile> {
        let provisional = self.provisional_record.as_ref();
        let provisional = provisional.filter(|_| self.last_step().is_some());
        self.records.last().or(provisional)
    }

    pub(crate) fn all_records(&self) -> Vec<RemoteFile> {
        let records = self.provisional_record.iter().chain(&self.records);
        records.cloned().collect()
    }
}

/// Whether a checkpoint has its manifest and all its slices. The name of each slice includes the
/// total number of slices.
pub(crate) fn is_complete(files: &[RemoteFile]) -> bool {
    let [manifest, slices @ ..] = files else {
        return false;
    };
    let world = slices
        .first()
        .and_then(|slice| SliceIdentity::world_from_file_name(&slice.name));
    manifest.name.ends_with(MANIFEST_FILE)
        && world.is_some_and(|world| slices.len() >= world as usize)
}

/// Groups a listing, which must be sorted by name, by job folder.
pub(crate) fn job_folders(files: Vec<RemoteFile>) -> Vec<JobFolder> {
    let mut folders = BTreeMap::<String, JobFolder>::new();
    for file in files {
        // An object's name is `JOB_FOLDER/CHECKPOINT/FILE` or `JOB_FOLDER/FILE`.
        let Some((name, rest)) = file.name.split_once('/') else {
            continue;
        };
        let folder = folders.entry(name.to_owned()).or_default();
        name.clone_into(&mut folder.name);
        if let Some((checkpoint, name)) = rest.split_once('/') {
            if let Some(checkpoint) = CheckpointName::parse(checkpoint)
                && (name == MANIFEST_FILE || name.starts_with("slice-"))
            {
                folder.checkpoints.entry(checkpoint).or_default().push(file);
            }
        } else if let Some(step) = rest.strip_prefix(CONTINUED_PREFIX) {
            folder.continued = folder.continued.max(step.parse().ok());
            folder.marks.push(file);
        } else if let Some(unix_ms) = rest.strip_prefix(BEGAN_PREFIX) {
            folder.began_unix_ms = unix_ms.parse().ok();
            folder.marks.push(file);
        } else if let Some((kind, id)) = parse_input_name(rest) {
            folder.inputs.push(StoredInput { kind, id, file });
        } else if rest.starts_with(RECORD_PREFIX) {
            folder.records.push(file);
        } else if rest == DATA_LIST {
            folder.data_list = Some(file);
        } else if rest == PROVISIONAL_RECORD {
            folder.provisional_record = Some(file);
        }
    }
    folders.into_values().collect()
}

impl CheckpointName {
    /// Parses `step-STEP-eEPOCH-gGENERATION-DIGEST`, with an optional `-final`. Accepts only the
    /// exact text that `Display` writes.
    fn parse(text: &str) -> Option<Self> {
        let mut parts = text.split('-').skip(1);
        let name = Self {
            step: parts.next()?.parse().ok()?,
            epoch: parts.next()?.strip_prefix('e')?.parse().ok()?,
            generation: parts.next()?.strip_prefix('g')?.parse().ok()?,
            digest: u64::from_str_radix(parts.next()?, 16).ok()?,
            is_final: parts.next().is_some(),
        };
        (name.to_string() == text).then_some(name)
    }
}

impl From<&Manifest> for CheckpointName {
    fn from(manifest: &Manifest) -> Self {
        Self {
            generation: manifest.generation.0,
            step: manifest.step.0,
            epoch: manifest.epoch.0,
            digest: slices_digest(manifest.slices.iter().map(|slice| &slice.blake3.0[..])),
            is_final: manifest.is_final,
        }
    }
}

impl fmt::Display for CheckpointName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let suffix = if self.is_final { "-final" } else { "" };
        write!(f, "step-{:08}-e{}-", self.step, self.epoch)?;
        write!(f, "g{}-{:016x}{suffix}", self.generation, self.digest)
    }
}
