//! Finds the jobs whose checkpoints are in an object storage bucket, in order to show or continue
//! them. All requests are blocking.
//!
//! Each job has a folder in the bucket with its checkpoints and its *record*: its spec and history.
//! A new job that continues from a record is the *successor* of the job that wrote it.

mod lineage;

use std::collections::BTreeMap;
use std::path::Path;

use anyhow::{Context, bail, ensure};
use convoy_bucket::{CheckpointBucket, JobFolder, slices_digest};
use convoy_cli::failure::diagnose;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::JobId;
use convoy_common::inputs::{InputKind, Pins};
use convoy_common::redaction::{MASK, ambiguous_arguments, masked_spec};
use convoy_common::spec::{JobSpec, WeightsSource};
use convoy_coordinator::backup::Backup;
use convoy_coordinator::{Checkpoint, JobRecord, decode_record};

pub use self::lineage::Lineage;
use crate::archive::Archive;

/// A job that has a record in a bucket.
#[derive(Clone)]
pub struct StoredJob {
    /// The job's folder in the bucket.
    folder: String,
    pub address: String,
    /// The record lists only complete checkpoints, with their addresses, and the inputs (code,
    /// weights and data) that a successor takes over.
    pub record: JobRecord,
}

/// The folder of a job in a bucket, listed together with the folders of other jobs of the same
/// name.
pub struct ListedJob {
    pub bucket: CheckpointBucket,
    /// The `name` of the spec.
    name: String,
    folders: Vec<JobFolder>,
    own_index: usize,
}

/// A checkpoint that another job needs.
pub struct NeededCheckpoint {
    pub step: u64,
    /// The address of the job that needs it, if that job has uploaded anything.
    pub successor: Option<String>,
}

impl ListedJob {
    /// Resolves `s3://BUCKET/FOLDER/JOB`. `JOB` may omit the `.TOKEN` suffix of the folder's name.
    pub fn resolve(address: &str) -> anyhow::Result<Self> {
        let (root, last) = address
            .trim_end_matches('/')
            .rsplit_once('/')
            .unwrap_or_default();
        let not_a_job = || {
            Diagnostic::error(
                Code::UNKNOWN_JOB,
                format!("{address} is not a job's folder"),
            )
            .hint(
                "append the job's id, as in s3://BUCKET/FOLDER/JOB. The first job of a spec named \
                 NAME has the id NAME-1",
            )
        };
        let (name, _) = last
            .rsplit_once('-')
            .filter(|_| root.contains("://"))
            .ok_or_else(not_a_job)?;
        let bucket = CheckpointBucket::open(root, &BTreeMap::new())?;
        let folders = bucket.list(&format!("{name}-"))?;
        let names = Vec::from_iter(folders.iter().map(|folder| &folder.name));
        let is_named =
            |index: &usize| names[*index] == last || names[*index].starts_with(&format!("{last}."));
        let [own_index] = Vec::from_iter((0..names.len()).filter(is_named))[..] else {
            ensure!(!names.is_empty(), not_a_job());
            let headline = format!("{address} does not identify a single job");
            let hint = format!("choose one of {names:?}");
            bail!(Diagnostic::error(Code::UNKNOWN_JOB, headline).hint(hint));
        };
        Ok(Self {
            bucket,
            name: name.to_owned(),
            folders,
            own_index,
        })
    }

    #[must_use]
    pub fn folder(&self) -> &JobFolder {
        &self.folders[self.own_index]
    }

    /// Fails if the job has no readable record.
    pub fn read(&self) -> anyhow::Result<StoredJob> {
        let is_own = |other: &JobFolder| other.name == self.folder().name;
        let mut jobs = stored_jobs(&self.bucket, &self.name, &self.folders, &is_own)?;
        jobs.pop().context("the job has not uploaded a checkpoint")
    }

    /// The job that has trained furthest, among this one, its predecessors and its successors.
    pub fn read_furthest(&self) -> anyhow::Result<StoredJob> {
        let own = self.read()?;
        let may_be_related = |other: &JobFolder| {
            other
                .began_unix_ms
                .is_none_or(|began| Some(began) == own.record.began_unix_ms)
        };
        let jobs = stored_jobs(&self.bucket, &self.name, &self.folders, &may_be_related)?;
        Ok(own.furthest_among(jobs))
    }

    /// All jobs with the same name.
    #[must_use]
    pub fn folders(&self) -> &[JobFolder] {
        &self.folders
    }

    /// Finds a checkpoint that a successor of this job needs, and that would be lost if the folders
    /// at the addresses `removed` were deleted.
    pub fn checkpoint_needed_by_successor(
        &self,
        removed: &[String],
    ) -> anyhow::Result<Option<NeededCheckpoint>> {
        let Self {
            bucket,
            name,
            folders: all,
            ..
        } = self;
        let own = self.folder();
        let (job, _) = own.name.rsplit_once('.').unwrap_or_default();
        // A successor marks this folder with the step that it continues from. Without a mark, no
        // job depends on this one.
        let Some(continued_step) = own.continued else {
            return Ok(None);
        };
        // The folders of this name that would be left after the deletion.
        let remaining = Vec::from_iter(all.iter().filter(|other| {
            other.number(name).is_some() && !removed.contains(&bucket.address_of(&other.name))
        }));
        // Jobs that continue one another have the same start time. A job without a record can't be
        // continued.
        let own_job = StoredJob::read(bucket, own, all).ok().flatten();
        let own_start = own_job.map(|job| job.record.began_unix_ms);
        let mut has_successor_uploaded = false;
        for other in &remaining {
            let address = bucket.address_of(&other.name);
            let explain = |error| {
                let headline = format!(
                    "cannot check whether the job at {address} still needs checkpoints of {job}"
                );
                diagnose(&error)
                    .context(headline)
                    .hint("try again, or add --force")
            };
            let Some(other_job) = StoredJob::read(bucket, other, all).map_err(explain)? else {
                continue;
            };
            // A successor inherits the best checkpoint and milestones, and uploads them last.
            for checkpoint in &other_job.record.checkpoints {
                let digest = checkpoint_digest(checkpoint);
                let has_it = |folder: &JobFolder| folder.find(digest).is_some();
                if has_it(own) && !remaining.iter().copied().any(has_it) {
                    return Ok(Some(NeededCheckpoint {
                        step: checkpoint.key.step.0,
                        successor: Some(address),
                    }));
                }
            }
            // The successor no longer depends on this job once it has uploaded a checkpoint at or
            // after the continued step, and either the inputs or its final model.
            has_successor_uploaded |= other.last_step().is_some_and(|last| last >= continued_step)
                && (other.has_inputs_like(own) || other.has_final_model())
                && own_start.is_none_or(|start| start == other_job.record.began_unix_ms);
        }
        // If no successor has uploaded enough, the continued checkpoint is still needed.
        Ok((!has_successor_uploaded).then_some(NeededCheckpoint {
            step: continued_step,
            successor: None,
        }))
    }
}

fn checkpoint_digest(checkpoint: &Checkpoint) -> u64 {
    slices_digest(checkpoint.slices.iter().map(|slice| &slice.blake3.0[..]))
}

/// The jobs of this name in `listed` that pass `filter`, oldest first. Jobs that continue one
/// another are ordered by how far they came.
fn stored_jobs(
    bucket: &CheckpointBucket,
    name: &str,
    listed: &[JobFolder],
    filter: &dyn Fn(&JobFolder) -> bool,
) -> anyhow::Result<Vec<StoredJob>> {
    let read = |listed: &[JobFolder]| {
        let folders = listed.iter().filter(|folder| folder.number(name).is_some());
        let folders = Vec::from_iter(folders.cloned());
        let mut jobs = Vec::new();
        for folder in folders.iter().filter(|folder| filter(folder)) {
            let address = bucket.address_of(&folder.name);
            let explain = |error| {
                let hint = format!(
                    "if it is damaged, delete that job with `convoy rm {address} --unfinished`"
                );
                diagnose(&error)
                    .context("a job's metadata in the bucket can't be read")
                    .hint(hint)
            };
            jobs.extend(StoredJob::read(bucket, folder, &folders).map_err(explain)?);
        }
        jobs.sort_by_key(|StoredJob { record, .. }| {
            let step = record.checkpoints.last().map(|newest| newest.key.step);
            (record.began_unix_ms, record.is_finished, step)
        });
        anyhow::Ok(jobs)
    };
    // A running job may replace its record after the listing.
    read(listed).or_else(|_| read(&bucket.list(&format!("{name}-"))?))
}

/// Keeps the checkpoints that are complete in any folder, preferably `own`, with their addresses.
fn locate_checkpoints(
    record: &mut JobRecord,
    bucket: &CheckpointBucket,
    own: &str,
    all: &[JobFolder],
) {
    record.checkpoints.retain_mut(|checkpoint| {
        let digest = checkpoint_digest(checkpoint);
        let paths = all.iter().filter_map(|folder| folder.find(digest));
        // `true` is the greater key, so a path in the job's own folder wins.
        let path = paths.max_by_key(|path| path.starts_with(own));
        checkpoint.key.folder = bucket.address_of(path.as_deref().unwrap_or_default());
        path.is_some()
    });
}

/// Whether `json` describes the same training as `spec`, ignoring where their inputs were uploaded
/// and which credentials they have. Relative paths are resolved against `folder`.
#[must_use]
pub fn is_same_job(json: &str, spec: &JobSpec, folder: &Path) -> bool {
    // The spec, with the settings that may differ between the two jobs set to fixed values.
    let essence = |json: &str| {
        let mut spec = JobSpec::from_masked_json(&masked_spec(json)).ok()?;
        spec.resolve_paths(folder);
        spec.env.clear();
        spec.inputs.clear();
        // Compare only the Hub repository. Submitting pins the branch's current commit, but that no
        // longer matters once the job has a checkpoint.
        if let Some(WeightsSource::Hub(address)) = &spec.model.init {
            let repository = address.file().ok()?.repository;
            spec.model.init = Some(WeightsSource::File(repository.into()));
        }
        spec.checkpoints.folder = folder.to_owned();
        spec.checkpoints.bucket = None;
        spec.checkpoints.every_minutes = None;
        spec.elastic.spares = 0;
        spec.elastic.step_timeout_s = 0;
        spec.elastic.learn_timeouts = false;
        Some(spec)
    };
    let Ok(own_json) = spec.to_json() else {
        return false;
    };
    // `essence` masks these arguments, but an open job or an older record still has their values.
    let own_arguments = ambiguous_arguments(&own_json);
    let mut pairs = ambiguous_arguments(json).into_iter().zip(own_arguments);
    let own = essence(&own_json);
    own.is_some()
        && own == essence(json)
        && pairs.all(|(earlier, now)| earlier == now || earlier.value == MASK)
}

impl StoredJob {
    fn read(
        bucket: &CheckpointBucket,
        folder: &JobFolder,
        all: &[JobFolder],
    ) -> anyhow::Result<Option<Self>> {
        let Some(bytes) = bucket.read_record(folder)? else {
            return Ok(None);
        };
        let mut record = decode_record(&bytes).map_err(anyhow::Error::msg)?;
        locate_checkpoints(&mut record, bucket, &folder.name, all);
        record.inputs = folder.pins();
        // A job counts as finished only if its final checkpoint is still in the bucket.
        record.is_finished &= record.checkpoints.iter().any(|entry| entry.key.last);
        Ok(Some(Self {
            folder: folder.name.clone(),
            address: bucket.address_of(&folder.name),
            record,
        }))
    }

    /// The newest job of this spec in its bucket; only `requested` if given. Fails if there are
    /// only jobs of the same name with other specs.
    pub fn newest(
        spec: &JobSpec,
        folder: &Path,
        requested: Option<&JobId>,
    ) -> anyhow::Result<Option<Self>> {
        let prefix = requested.map_or_else(String::new, |id| format!("{id}."));
        let is_requested = |folder: &JobFolder| folder.name.starts_with(&prefix);
        let bucket = CheckpointBucket::for_spec(spec)?;
        let listed = bucket.list(&format!("{}-", spec.name))?;
        let jobs = stored_jobs(&bucket, &spec.name, &listed, &is_requested)?;
        // The address of the newest job, for the error if no job has the same spec.
        let Some(other) = jobs.last().map(|job| job.address.clone()) else {
            return Ok(None);
        };
        let is_same = |job: &&Self| is_same_job(&job.record.spec_json, spec, folder);
        let same = jobs.iter().rfind(is_same).cloned().map(|job| {
            let mut job = job.furthest_among(jobs);
            // Take over only the list of data files: the code and weights come from the new spec.
            // Listing the data again would include objects that were added since.
            job.record.inputs.retain(|kind, _| *kind == InputKind::Data);
            job
        });
        if same.is_none() {
            let headline =
                format!("{other} can't be resumed: it was started with a different spec");
            let error = Diagnostic::error(Code::JOB_STATE, headline)
                .hint("undo your changes to the spec")
                .hint("or rename the job to start over")
                .hint(format!(
                    "or apply the changes with `convoy fork {other} --set KEY=VALUE`"
                ));
            bail!(error);
        }
        Ok(same)
    }

    /// The job that has trained furthest among those that continue the same training. `jobs` must
    /// be sorted by [`stored_jobs`]. If that job was lost before it uploaded one of its inputs, the
    /// input is taken from a predecessor.
    fn furthest_among(self, mut jobs: Vec<Self>) -> Self {
        let began = self.record.began_unix_ms;
        jobs.retain(|job| began.is_some() && job.record.began_unix_ms == began);
        // For each kind of input, a later job's entry replaces an earlier one's.
        let inputs = Pins::from_iter(jobs.iter().flat_map(|job| job.record.inputs.clone()));
        let Some(mut furthest) = jobs.pop() else {
            return self;
        };
        furthest.record.inputs = inputs;
        furthest
    }

    /// The job's spec, in which the values of `[env]` are masked.
    pub fn masked_spec(&self) -> anyhow::Result<JobSpec> {
        let mut spec = JobSpec::from_masked_json(&self.record.spec_json)?;
        // The folder may have been copied from another bucket.
        let root = self.address.rsplit_once('/').map(|(root, _)| root);
        spec.checkpoints.bucket = root.map(str::to_owned);
        Ok(spec)
    }

    /// Starts a coordinator that shows this job.
    pub async fn open(&self) -> anyhow::Result<Archive> {
        let mut spec = self.masked_spec()?;
        spec.env.clear();
        Archive::start(vec![Backup::from_record(self.record.clone(), &spec)?], None).await
    }
}
