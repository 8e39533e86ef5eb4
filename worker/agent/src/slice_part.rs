//! Reads byte ranges of a checkpoint's data files (*slices*), so that clients and other nodes can
//! download them. The request names the checkpoint's folder, and only files that the manifest in
//! that folder lists may be read.

use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_checkpoint::{CheckpointError, checkpoint_folder, read_part};
use convoy_common::ids::{JobId, StepIndex};
use convoy_common::limits::MAX_LOG_PART_BYTES;
use convoy_proto::v1;
use convoy_wire::parse_job_id;

use crate::log_part::LogPart;

/// A request to read a file of a committed checkpoint.
pub(crate) struct SliceRequest {
    /// The parent of the job's checkpoint folder.
    pub(crate) root: PathBuf,
    pub(crate) job: JobId,
    pub(crate) step: StepIndex,
    pub(crate) file: String,
    pub(crate) offset: u64,
}

impl SliceRequest {
    /// Validates the protobuf request.
    ///
    /// # Errors
    /// If the folder's path does not match the job and step.
    pub(crate) fn parse(request: v1::SliceWanted) -> anyhow::Result<Self> {
        let (job, step) = (parse_job_id(&request.job_id)?, StepIndex(request.step));
        // The folder must be `ROOT/JOB/step-N`. Rebuilding it from its root checks that.
        let folder = Path::new(&request.folder);
        let root = folder.parent().and_then(Path::parent);
        let root =
            root.filter(|root| root.is_absolute() && checkpoint_folder(root, &job, step) == folder);
        let root = root.with_context(|| {
            format!(
                "{} is not a checkpoint folder of job {job}",
                folder.display()
            )
        })?;
        Ok(Self {
            root: root.to_path_buf(),
            job,
            step,
            file: request.file,
            offset: request.offset,
        })
    }

    /// Reads `max_bytes` at `offset`, or fewer at the end of the file.
    ///
    /// # Errors
    /// As [`read_part`].
    pub(crate) fn read_at(
        &self,
        offset: u64,
        max_bytes: usize,
    ) -> Result<Vec<u8>, CheckpointError> {
        read_part(
            &self.root, &self.job, self.step, &self.file, offset, max_bytes,
        )
    }
}

/// Reads part of a slice.
///
/// # Errors
/// See [`SliceRequest::parse`] and [`SliceRequest::read_at`].
pub(crate) fn read(request: v1::SliceWanted) -> anyhow::Result<LogPart> {
    let request = SliceRequest::parse(request)?;
    let offset = request.offset;
    let bytes = request.read_at(offset, MAX_LOG_PART_BYTES)?;
    // For a slice, `length` is the offset at which this part ends, not the size of the file.
    let length = offset.saturating_add(bytes.len() as u64);
    Ok(LogPart {
        offset,
        bytes,
        length,
    })
}
