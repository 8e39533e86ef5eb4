//! Finds the jobs whose checkpoints are in a bucket, to show or to continue them. Requests block.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, UNIX_EPOCH};

use anyhow::{Context, bail, ensure};
use convoy_bucket::{CheckpointBucket, JobFolder, slices_digest};
use convoy_client::JobsClient;
use convoy_common::bucket::DATA_ANNOTATION;
use convoy_common::ids::JobId;
use convoy_common::redaction::masked_spec;
use convoy_common::scheduling::JobRequest;
use convoy_common::spec::{JobSpec, WeightsSource};
use convoy_common::units::short_list;
use convoy_coordinator::backup::Backup;
use convoy_coordinator::{Checkpoint, JobRecord, decode_record, encode_record};
use convoy_data::DataSource;
use convoy_inputs::FileList;
use convoy_output::eprint_line;

use crate::archive::Archive;

/// A job of which a bucket has a record.
pub struct StoredJob {
    /// The job's folder in the bucket.
    folder: String,
    pub address: String,
    /// Lists only complete checkpoints, with their addresses.
    pub record: JobRecord,
}

/// The folder of a job in a bucket, in one listing with those of the other jobs of its name.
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
    /// The address of that job, if it has uploaded anything.
    pub successor: Option<String>,
}

impl ListedJob {
    /// Resolves `s3://BUCKET/FOLDER/JOB`, with or without the token.
    pub fn resolve(address: &str) -> anyhow::Result<Self> {
        let (root, last) = address
            .trim_end_matches('/')
            .rsplit_once('/')
            .unwrap_or_default();
        let hint = || format!("{address} is not a job's folder, such as s3://BUCKET/FOLDER/JOB");
        let (name, _) = last
            .rsplit_once('-')
            .filter(|_| root.contains("://"))
            .with_context(hint)?;
        let bucket = CheckpointBucket::open(root, &BTreeMap::new())?;
        let folders = bucket.list(&format!("{name}-"))?;
        let names = Vec::from_iter(folders.iter().map(|folder| &folder.name));
        let is_named =
            |index: &usize| names[*index] == last || names[*index].starts_with(&format!("{last}."));
        let [own_index] = Vec::from_iter((0..names.len()).filter(is_named))[..] else {
            ensure!(!names.is_empty(), hint());
            bail!("{address} does not name one job: choose among {names:?}");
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
        jobs.pop().context("the job has uploaded no checkpoint")
    }

    /// A checkpoint that a successor of this job needs, and that no folder would have once those
    /// with the addresses `removed` are gone.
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
        let Some(continued_step) = own.continued else {
            return Ok(None);
        };
        let remaining = Vec::from_iter(all.iter().filter(|other| {
            other.number(name).is_some() && !removed.contains(&bucket.address_of(&other.name))
        }));
        // Jobs that continue one another have the same start. Without a record, none can be
        // continued.
        let own_job = StoredJob::read(bucket, own, all).ok().flatten();
        let own_start = own_job.map(|job| job.record.began_unix_ms);
        let mut has_successor_uploaded = false;
        for other in &remaining {
            let address = bucket.address_of(&other.name);
            let context = || {
                format!(
                    "the record of {address} can't be read, and may list checkpoints of {job}; try again, or add --force"
                )
            };
            let Some(other_job) = StoredJob::read(bucket, other, all).with_context(context)? else {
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
            has_successor_uploaded |= other.last_step().is_some_and(|last| last >= continued_step)
                && own_start.is_none_or(|start| start == other_job.record.began_unix_ms);
        }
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
            let context = || {
                format!(
                    "a record can't be read; if it is damaged, use `convoy rm {address} --unfinished`"
                )
            };
            jobs.extend(StoredJob::read(bucket, folder, &folders).with_context(context)?);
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
        let path = paths.max_by_key(|path| path.starts_with(own));
        checkpoint.key.folder = bucket.address_of(path.as_deref().unwrap_or_default());
        path.is_some()
    });
}

/// Whether `json` describes the same training as `spec`, wherever their inputs were uploaded and
/// whatever credentials they have. Relative paths start from `folder`.
#[must_use]
pub fn is_same_job(json: &str, spec: &JobSpec, folder: &Path) -> bool {
    let essence = |json: &str| {
        let mut spec = JobSpec::from_masked_json(&masked_spec(json)).ok()?;
        spec.resolve_paths(folder);
        spec.env.clear();
        spec.inputs.clear();
        // A submission pins the branch's current commit, which no checkpoint depends on any more.
        if let Some(WeightsSource::Hub(address)) = &spec.model.init {
            let repository = address.file().ok()?.repository;
            spec.model.init = Some(WeightsSource::File(repository.into()));
        }
        spec.checkpoints.folder = folder.to_owned();
        spec.checkpoints.bucket = None;
        spec.elastic.spares = 0;
        spec.elastic.step_timeout_s = 0;
        Some(spec)
    };
    let own = spec.to_json().ok().and_then(|json| essence(&json));
    own.is_some() && own == essence(json)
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
        let Some(other) = jobs.last().map(|job| job.address.clone()) else {
            return Ok(None);
        };
        let same = jobs
            .into_iter()
            .rfind(|job| is_same_job(&job.record.spec_json, spec, folder));
        same.map(Some).with_context(|| {
            format!("{other} can't be resumed: it began with another spec than this one; undo the changes, choose another name, or continue with the changes by `convoy fork {other} --set KEY=VALUE`")
        })
    }

    /// Names the streamed objects that may keep this job from being continued. Its record has only
    /// a hash of their versions, so the error of its successor can't name them.
    fn newer_objects_warning(&self, spec: &JobSpec) -> Option<String> {
        let began = UNIX_EPOCH.checked_add(Duration::from_millis(self.record.began_unix_ms?))?;
        let data = DataSource::new(spec, Path::new("/"))?;
        // The nodes may have other credentials.
        let objects = data.objects_written_after(began).ok()?;
        (!objects.is_empty()).then(|| {
            format!(
                "warning: objects of the data were written after the job began: {}. It fails if they are new or have new ETags; then `convoy fork {}` continues with the current data",
                short_list(&objects),
                self.address
            )
        })
    }

    /// Starts a coordinator that shows this job.
    pub async fn open(&self) -> anyhow::Result<Archive> {
        let mut spec = JobSpec::from_masked_json(&self.record.spec_json)?;
        // The values are masked, and the folder may have been copied from another bucket.
        spec.env.clear();
        spec.checkpoints.bucket = self
            .address
            .rsplit_once('/')
            .map(|(root, _)| root.to_owned());
        Archive::start(vec![Backup::from_record(self.record.clone(), &spec)?], None).await
    }
}

/// What a job with a bucket is submitted with. The default is for any other job.
#[derive(Default)]
pub struct Lineage {
    /// Of the job to continue; empty for a new start.
    record: Vec<u8>,
    data_digest: Option<String>,
}

impl Lineage {
    /// `data` are the job's data files, if this machine has them. Checks that `earlier` had the
    /// same, and protects its checkpoints from its own retention.
    pub fn new(
        spec: &JobSpec,
        earlier: Option<StoredJob>,
        data: Option<FileList>,
    ) -> anyhow::Result<Self> {
        let mut data_digest = data.map(|list| {
            let mut hasher = blake3::Hasher::new();
            for content in list.entries().filter_map(|(_, entry)| entry.kind.content()) {
                hasher.update(&content.digest.0);
            }
            hasher.finalize().to_string()
        });
        let mut record = Vec::new();
        if let Some(job) = &earlier {
            let newest = job.record.checkpoints.last().with_context(|| {
format!("{} has lost all its checkpoints: restore them, or start over without --resume-or-start", job.address)
})?;
            if let Some(before) = &job.record.data_digest {
                let now = data_digest.get_or_insert_with(|| before.clone());
                ensure!(
                    *now == *before,
                    "{0} can't be resumed: it began with other data than these; restore them, choose another name, or, if they have as many samples, continue with these by `convoy fork {0}`",
                    job.address
                );
            }
            let (id, step) = (&job.record.id, newest.key.step);
            let bucket = CheckpointBucket::for_spec(spec)?;
            bucket.mark_continued(&job.folder, step)?;
            // If the job is alive, its retention may have come before the mark.
            let mut marked = job.record.clone();
            locate_checkpoints(
                &mut marked,
                &bucket,
                &job.folder,
                &bucket.list(&format!("{}-", spec.name))?,
            );
            ensure!(
                marked
                    .checkpoints
                    .iter()
                    .any(|entry| entry.key.step == step),
                "{} is still running, and has just deleted step {step}: stop it, or try again",
                job.address
            );
            eprint_line(format_args!(
                "continues job {id} after step {step}, from {}",
                job.address
            ));
            job.newer_objects_warning(spec).iter().for_each(eprint_line);
            record = encode_record(&marked)?;
        } else if let (Some(address), None) = (&spec.checkpoints.bucket, &spec.fork) {
            eprint_line(format_args!("begins anew, with checkpoints in {address}"));
        }
        Ok(Self {
            record,
            data_digest,
        })
    }

    pub async fn submit(
        &self,
        jobs: &JobsClient,
        spec_json: String,
        workers: u32,
        request: &JobRequest,
    ) -> anyhow::Result<JobId> {
        let job = jobs
            .submit_continuing(spec_json, workers, request, &self.record)
            .await?;
        if let Some(digest) = &self.data_digest {
            jobs.annotate(&job, DATA_ANNOTATION, Some(digest)).await?;
        }
        Ok(job)
    }
}
