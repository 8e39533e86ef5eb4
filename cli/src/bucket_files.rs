//! Finds the loss files and output files of a job in its bucket, for when their nodes are gone.
//! Requests block, and use this machine's credentials.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use convoy_bucket::{CheckpointBucket, NodeFiles, StoredFiles};
use convoy_common::ids::NodeId;

use crate::job_locator::LocatedJob;

pub(crate) struct BucketFiles {
    pub(crate) bucket: Arc<CheckpointBucket>,
    pub(crate) nodes: StoredFiles,
    /// How far the job has come.
    step: u64,
}

impl BucketFiles {
    /// Returns `None` if the job has no bucket, or has uploaded nothing.
    pub(crate) fn list(job: &LocatedJob) -> anyhow::Result<Option<Self>> {
        let note = job.view.upload_note.as_ref();
        let address = job
            .bucket_address
            .as_ref()
            .or(note.map(|note| &note.address));
        let Some((root, folder)) = address.and_then(|address| address.rsplit_once('/')) else {
            return Ok(None);
        };
        let bucket = CheckpointBucket::open(root, &BTreeMap::new())?;
        let mut step = job.view.checkpoints.last().map_or(0, |newest| newest.step);
        // A job that is read from its bucket ends with its newest checkpoint there.
        if job.bucket_address.is_none() {
            let position = job.view.progress.as_ref().and_then(|last| last.position);
            step = step.max(position.map_or(0, |position| position.step));
        }
        Ok(Some(Self {
            nodes: bucket.list_files(folder)?,
            bucket: Arc::new(bucket),
            step,
        }))
    }

    /// Saves the loss files of `node` in `folder`, and returns whether those are all that it had.
    pub(crate) fn download_losses(
        job: &LocatedJob,
        node: &NodeId,
        folder: &Path,
    ) -> anyhow::Result<bool> {
        let Some(stored) = Self::list(job)? else {
            return Ok(false);
        };
        let Some(uploaded) = stored.nodes.get(node) else {
            return Ok(false);
        };
        // Versions are listed oldest first, so the newest one of a file remains.
        for file in &uploaded.files {
            if let Some(name) = file.loss_file_name() {
                let mut local = tempfile::NamedTempFile::new_in(folder)?;
                stored.bucket.read_file(file, &mut local)?;
                local.persist(folder.join(name))?;
            }
        }
        Ok(stored.is_complete(uploaded))
    }

    /// Whether a node has uploaded all of its files since the job's latest step.
    pub(crate) fn is_complete(&self, node: &NodeFiles) -> bool {
        node.synced_step.is_some_and(|step| step >= self.step)
    }
}
