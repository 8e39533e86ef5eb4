//! Stores checkpoints in S3 and Google Cloud Storage, for agents and the CLI. All calls block.
//!
//! Each job has one folder, named by its id and its *owner token*, which distinguishes jobs with
//! the same id. A checkpoint consists of data files (*slices*) and a manifest. The *record* holds
//! the job's spec and history, from which a new job can continue the training.
//!
//! ```text
//! JOB.TOKEN/step-00001170-e2-g3-DIGEST/   slices, then manifest.json; `-final` marks the model
//! JOB.TOKEN/record-TERM-COUNTER           the job's history; the last name is the newest
//! JOB.TOKEN/provisional-record            stands in for the first record until that is written
//! JOB.TOKEN/input-KIND-DIGEST             code, a network, weights or the list of streamed data
//! JOB.TOKEN/data-list                     names the objects that the data had at the start
//! JOB.TOKEN/began-UNIX_MS                 the same for all jobs that continue one another
//! JOB.TOKEN/continued-STEP                another job needs the checkpoints up to this step
//! job_files/JOB.TOKEN/                    its loss files and output files
//! ```
//!
//! **Invariant:** a job writes and deletes only in the folders with its owner token, and replaces
//! no object. A manifest is written only after the bucket has listed each slice with its size. A
//! checkpoint is deleted only after a later checkpoint, and a record that lists it, are complete.

mod inputs;
mod listing;
mod node_files;
#[cfg(test)]
mod tests;
mod transfers;

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};

use anyhow::{Context, bail, ensure};
use convoy_cleanup::KeepCheckpoints;
use convoy_common::bucket::MAX_RECORD_BYTES;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{Attempt, JobId, StepIndex};
use convoy_common::spec::JobSpec;
use convoy_proto::v1::{FileGroup, FileKind, JobFiles};
use convoy_stores::{
    BucketWriter, Cancellation, CancellationWatch, Deletion, Environment, Remote, RemoteFile,
    StoreError, UploadOptions,
};

pub use inputs::{keeps_data_list, keeps_input};
use listing::{BEGAN_PREFIX, CONTINUED_PREFIX, CheckpointName, RECORD_PREFIX};
pub use listing::{JobFolder, folder_name, slices_digest};
use node_files::FilesRemoval;
pub use node_files::{FilesUpload, NodeFiles, StoredFile, StoredFiles};

/// All nodes see the same folders in a bucket, so they all report this id for them.
const FOLDER_ID: u64 = 1;

/// A set of checkpoints. Maps each one's step to the generation (the numbered set of workers) that
/// wrote it.
pub type Steps = BTreeMap<u64, u64>;

/// The folder that `checkpoints.bucket` names.
pub struct CheckpointBucket {
    reader: Remote,
    writer: BucketWriter,
}

impl CheckpointBucket {
    /// Uses this process's credentials, unless `env` has others.
    pub fn open(address: &str, env: &BTreeMap<String, String>) -> anyhow::Result<Self> {
        let environment = Environment::from_process().overridden_by(env.clone());
        let reader = Remote::open_with(address, &environment)?;
        let writer = reader.writer()?;
        Ok(Self { reader, writer })
    }

    /// Opens the job's bucket. Fails if the spec has none.
    pub fn for_spec(spec: &JobSpec) -> anyhow::Result<Self> {
        let address = spec.checkpoints.bucket.as_ref();
        Self::open(
            address.context("checkpoints.folder is not a bucket URL (s3:// or gs://)")?,
            &spec.env,
        )
    }

    /// See [`BucketWriter::watch`].
    pub fn watch(&self, cancellation: &Cancellation) -> anyhow::Result<CancellationWatch> {
        self.writer
            .watch(cancellation)
            .context("cannot start the thread that cancels uploads")
    }

    #[must_use]
    pub fn address_of(&self, name: &str) -> String {
        format!("{}/{name}", self.reader.address())
    }

    /// Checks that objects can be listed, created, read and deleted. Returns a warning for the user
    /// if deleted checkpoints will still be billed.
    pub fn probe(&self) -> anyhow::Result<Option<String>> {
        // Use a random name, because stores reject concurrent writes to the same name.
        let name = format!(".convoy-probe-{:x}", RandomState::new().hash_one(0));
        self.list(&name)?;
        let written = self.write_and_read_back(&name);
        let deleted = self.writer.delete(&name);
        written?;
        Ok((deleted? == Deletion::KeptAsVersion).then(|| {
            format!(
                "the bucket of {} has versioning enabled, so deleted checkpoints are still stored and billed; add a lifecycle rule that expires noncurrent versions",
                self.reader.address()
            )
        }))
    }

    fn write_and_read_back(&self, name: &str) -> anyhow::Result<()> {
        let content = name.as_bytes();
        self.put(name, content)?;
        let file = RemoteFile {
            name: name.to_owned(),
            bytes: Some(content.len() as u64),
            version: None,
        };
        let mut stored = Vec::new();
        self.reader.read(&file, 0, &mut stored)?;
        ensure!(
            stored == content,
            Diagnostic::error(
                Code::REMOTE_STORE,
                format!(
                    "{} had different content when it was read back",
                    self.address_of(name)
                )
            )
            .hint("check the endpoint and any proxy")
        );
        Ok(())
    }

    /// The folders of jobs whose names start with `prefix`.
    pub fn list(&self, prefix: &str) -> anyhow::Result<Vec<JobFolder>> {
        match self.reader.list_starting_with(prefix) {
            Err(StoreError::Missing { address }) => {
                bail!(
                    "the bucket of {address} does not exist: create it, or check its name and the endpoint"
                )
            }
            files => Ok(listing::job_folders(files?)),
        }
    }

    /// The folders of all jobs with the same name as `job`.
    pub fn list_same_name(&self, job: &JobId) -> anyhow::Result<Vec<JobFolder>> {
        // A job id is `NAME-NUMBER`. The prefix also matches longer names, which are filtered out.
        let (name, _) = job.as_str().rsplit_once('-').unwrap_or_default();
        let mut folders = self.list(&format!("{name}-"))?;
        folders.retain(|folder| folder.number(name).is_some());
        Ok(folders)
    }

    /// The objects in the folder of one job.
    pub fn folder(&self, name: &str) -> anyhow::Result<JobFolder> {
        let listed = self.list(&format!("{name}/"))?.pop();
        Ok(JobFolder {
            name: name.to_owned(),
            ..listed.unwrap_or_default()
        })
    }

    fn put(&self, name: &str, mut bytes: &[u8]) -> anyhow::Result<()> {
        let length = bytes.len() as u64;
        let options = UploadOptions::default();
        Ok(self.writer.create(name, &mut bytes, length, &options)?)
    }

    fn delete(&self, files: &[RemoteFile]) -> Result<(), StoreError> {
        files
            .iter()
            .try_for_each(|file| self.writer.delete(&file.name).map(drop))
    }

    /// Writes the job's record, which lists the checkpoints in `kept`, and then deletes older
    /// records and checkpoints. Checkpoints at every `keep_every` epochs (*milestones*) are not
    /// deleted. Returns those of `kept` that are completely uploaded.
    pub fn commit(
        &self,
        folder: &str,
        Attempt { term, counter }: Attempt,
        record: &[u8],
        kept: &Steps,
        keep_every: Option<u32>,
    ) -> anyhow::Result<Steps> {
        let listed = self.folder(folder)?;
        let is_kept = |name: &&CheckpointName| kept.get(&name.step) == Some(&name.generation);
        let uploaded = listed.complete().filter(is_kept);
        let uploaded = uploaded.map(|name| (name.step, name.generation)).collect();
        // The numbers are zero-padded, so a record whose name sorts later is newer.
        let name = format!("{folder}/{RECORD_PREFIX}{term:020}-{counter:020}");
        if listed.records.iter().any(|other| other.name >= name) {
            bail!(
                "cannot update {folder}: a newly elected coordinator or a recovered cluster has taken over this folder"
            );
        }
        // A job resumes only from checkpoints that its record lists. So write the record only if
        // the newest uploaded checkpoint in `kept` is also the newest in the bucket, or is the
        // job's own newest. The latter covers a rollback, after which later checkpoints should be
        // ignored.
        let newest = listed.complete().rfind(is_kept).filter(|newest| {
            kept.keys().next_back() == Some(&newest.step)
                || listed.complete().next_back() == Some(*newest)
        });
        let Some(newest) = newest else {
            return Ok(uploaded);
        };
        self.put(&name, record)?;
        // `listed` predates the new record, so this deletes only the earlier ones.
        self.delete(&listed.all_records())?;
        // Coordinators track a limited number of checkpoints, so `kept` may lack old milestones.
        // Find them in the listing instead: the first checkpoint of each matching epoch, except
        // epoch 0.
        let mut epochs = BTreeSet::from([0]);
        let milestones = BTreeSet::from_iter(listed.complete().filter(|name| {
            keep_every.is_some_and(|every| name.epoch.is_multiple_of(every))
                && epochs.insert(name.epoch)
        }));
        // Delete the unneeded checkpoints that were written before `newest`, unless their step is
        // higher, as it can be after a rollback. `continued` is the highest step that another job
        // needs; if it is `None`, the comparison with it is false.
        for (name, files) in listed.checkpoints.range(..newest) {
            // The other job can't use the slices of an upload that was given up.
            let is_continued = Some(name.step) <= listed.continued && listing::is_complete(files);
            let is_needed = is_kept(&name) || milestones.contains(name) || is_continued;
            if !is_needed && name.step <= newest.step {
                self.delete(files)?;
            }
        }
        Ok(uploaded)
    }

    /// Records that another job continues from `folder`. This stops the folder's own job, which may
    /// still be running, from deleting checkpoints up to `step`.
    pub fn mark_continued(&self, folder: &str, step: StepIndex) -> anyhow::Result<()> {
        self.put(&format!("{folder}/{CONTINUED_PREFIX}{step}"), &[])
    }

    /// Notes when the training of the job in `folder` began, so that other jobs that continue the
    /// same training can recognise it without reading its record.
    pub fn mark_began(&self, folder: &JobFolder, unix_ms: u64) -> anyhow::Result<()> {
        if folder.began_unix_ms.is_some() {
            return Ok(());
        }
        self.put(&format!("{}/{BEGAN_PREFIX}{unix_ms}", folder.name), &[])
    }

    /// The newest record in the folder, if it has one.
    pub fn read_record(&self, folder: &JobFolder) -> anyhow::Result<Option<Vec<u8>>> {
        let Some(file) = folder.newest_record() else {
            return Ok(None);
        };
        if file
            .bytes
            .is_some_and(|bytes| bytes > MAX_RECORD_BYTES as u64)
        {
            bail!("the file exceeds the limit of {MAX_RECORD_BYTES} bytes");
        }
        let mut bytes = Vec::new();
        self.reader.read(file, 0, &mut bytes)?;
        Ok(Some(bytes))
    }

    /// Like [`Self::remove`], but deletes nothing if another job continues from this folder and may
    /// still need its checkpoints.
    pub fn clean(
        &self,
        folder: &str,
        keep: &KeepCheckpoints,
        deletes_outputs: bool,
        dry_run: bool,
    ) -> anyhow::Result<JobFiles> {
        let mut files = JobFiles::default();
        let address = self.address_of(folder);
        let listed = self.folder(folder)?;
        match listed.continued {
            Some(_) => files.notes.push(format!("the job's files were kept in the bucket because another job resumed from them. Once that job has uploaded its own copies of the checkpoints, delete the files with `convoy rm {address} --unfinished`")),
            None => files.groups = self.remove(&listed, keep, deletes_outputs, dry_run)?,
        }
        Ok(files)
    }

    /// Deletes a job's folder, except for the checkpoints to `keep` and their record. Loss files
    /// are kept as long as any checkpoint is.
    pub fn remove(
        &self,
        listed: &JobFolder,
        keep: &KeepCheckpoints,
        deletes_outputs: bool,
        dry_run: bool,
    ) -> anyhow::Result<Vec<FileGroup>> {
        let is_kept = |name: &CheckpointName| match keep {
            KeepCheckpoints::Nothing => false,
            KeepCheckpoints::FinalAnd(steps) => {
                name.is_final || steps.contains(&StepIndex(name.step))
            }
            KeepCheckpoints::AllIfFinished => listed.has_final_model(),
        };
        let mut kept = Vec::new();
        let mut deleted = Vec::new();
        for (name, files) in &listed.checkpoints {
            if is_kept(name) {
                kept.extend_from_slice(files);
            } else {
                deleted.extend_from_slice(files);
            }
        }
        deleted.extend(listed.inputs.iter().map(|input| input.file.clone()));
        deleted.extend(listed.data_list.clone());
        let removal = FilesRemoval {
            deletes_losses: kept.is_empty(),
            deletes_outputs,
            is_dry_run: dry_run,
        };
        let (freed_loss_bytes, outputs) = self.remove_files(&listed.name, removal)?;
        // Without checkpoints, the records and marks are useless. `deleted` is in the order of
        // deletion: records first, marks last.
        if kept.is_empty() {
            let mut marks = listed.marks.clone();
            // One mark stays with the output files, so that a later removal finds the job.
            if outputs.as_ref().is_some_and(|outputs| outputs.is_kept) {
                marks.retain(|mark| !mark.name.contains(&format!("/{BEGAN_PREFIX}")));
            }
            deleted = [listed.all_records(), deleted, marks].concat();
        }
        if !dry_run {
            self.delete(&deleted)?;
        }
        let size = |files: &[RemoteFile]| files.iter().filter_map(|file| file.bytes).sum::<u64>();
        let groups = [
            (FileKind::Checkpoints, size(&deleted) + freed_loss_bytes),
            (FileKind::Model, size(&kept)),
        ];
        let groups = groups.into_iter().map(|(kind, bytes)| FileGroup {
            kind: kind.into(),
            folder: self.address_of(&listed.name),
            bytes,
            is_kept: kind == FileKind::Model,
            folder_id: FOLDER_ID,
            ..FileGroup::default()
        });
        let groups = groups.filter(|group| group.bytes > 0);
        Ok(groups.chain(outputs).collect())
    }
}
