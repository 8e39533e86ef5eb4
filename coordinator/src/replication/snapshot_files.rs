//! Reads and writes snapshot files of the cluster state.

use std::io::{self, Write as _};

use bytes::Bytes;
use convoy_consensus::FatalError;
use convoy_journal::{Disk, JournalError, RealDisk, SnapshotMeta, SnapshotWriter, Snapshots};
use convoy_state_machine::Cluster;
use convoy_state_machine::codec::{self, CodecError};
use tokio::sync::mpsc;

use super::log::SaveSnapshot;
use super::request::DriverRequest;

/// A snapshot that could not be written or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("the snapshot at Raft log entry {index} can't be used: {source}")]
    File { index: u64, source: JournalError },
    #[error("the snapshot at Raft log entry {index} can't be used: {source}")]
    State { index: u64, source: CodecError },
    #[error("the snapshot at Raft log entry {index} could not be written: {source}")]
    Content { index: u64, source: io::Error },
    #[error("the snapshot at Raft log entry {index} is incomplete")]
    Truncated { index: u64 },
    #[error("can't start a thread to write a snapshot: {0}")]
    NoThread(io::Error),
}

impl SnapshotError {
    /// Returns the error message if the replica can continue and try another snapshot.
    ///
    /// # Errors
    /// If the error is fatal, because it is no longer known what is durable.
    pub(crate) fn into_recoverable(self) -> Result<String, FatalError> {
        match self {
            Self::File { source, .. } if source.is_fatal() => Err(FatalError::Journal(source)),
            error @ (Self::File { .. }
            | Self::State { .. }
            | Self::Content { .. }
            | Self::Truncated { .. }
            | Self::NoThread(_)) => Ok(error.to_string()),
        }
    }
}

/// A snapshot whose content is written, but which is not installed until `finish` is called.
pub struct SnapshotInProgress<D: Disk> {
    meta: SnapshotMeta,
    writer: Result<SnapshotWriter<D>, SnapshotError>,
}

impl<D: Disk> SnapshotInProgress<D> {
    pub(super) fn start(snapshots: &Snapshots<D>, meta: SnapshotMeta, cluster: &Cluster) -> Self {
        let index = meta.index;
        let writer = snapshots.writer(meta.clone());
        let writer = writer.map_err(|source| SnapshotError::File { index, source });
        let written = writer.and_then(|mut writer| {
            codec::write_snapshot(cluster, &mut writer)
                .map_err(|source| SnapshotError::State { index, source })?;
            Ok(writer)
        });
        Self {
            meta,
            writer: written,
        }
    }

    /// Whether the write has succeeded so far.
    #[must_use]
    pub fn is_started(&self) -> bool {
        self.writer.is_ok()
    }

    pub(crate) fn finish(self) -> Result<SnapshotMeta, SnapshotError> {
        let index = self.meta.index;
        let result = self.writer?.finish();
        result.map_err(|source| SnapshotError::File { index, source })?;
        Ok(self.meta)
    }
}

/// Writes and installs a snapshot from the leader. An empty piece marks its end.
pub(super) fn install<D: Disk>(
    snapshots: &Snapshots<D>,
    meta: SnapshotMeta,
    pieces: impl Iterator<Item = Bytes>,
) -> Result<(), SnapshotError> {
    let index = meta.index;
    let file_error = |source| SnapshotError::File { index, source };
    let mut writer = snapshots.writer(meta).map_err(file_error)?;
    for piece in pieces {
        if piece.is_empty() {
            return writer.finish().map_err(file_error);
        }
        let written = writer.write_all(&piece);
        written.map_err(|source| SnapshotError::Content { index, source })?;
    }
    Err(SnapshotError::Truncated { index })
}

pub(super) fn read<D: Disk>(
    snapshots: &Snapshots<D>,
    meta: &SnapshotMeta,
) -> Result<Cluster, SnapshotError> {
    let index = meta.index;
    let reader = snapshots
        .reader(meta)
        .map_err(|source| SnapshotError::File { index, source })?;
    codec::read_snapshot(reader).map_err(|source| SnapshotError::State { index, source })
}

/// Returns a callback that writes each snapshot on a new thread and reports the outcome to the
/// driver.
pub(super) fn background_writer(
    snapshots: Snapshots<RealDisk>,
    requests: mpsc::Sender<DriverRequest>,
) -> SaveSnapshot {
    Box::new(move |meta, cluster| {
        write_in_background(snapshots.clone(), meta, cluster, requests.clone());
    })
}

fn write_in_background(
    snapshots: Snapshots<RealDisk>,
    meta: SnapshotMeta,
    cluster: Cluster,
    requests: mpsc::Sender<DriverRequest>,
) {
    let error_sender = requests.clone();
    let work = move || {
        let written = SnapshotInProgress::start(&snapshots, meta, &cluster).finish();
        // The driver may have stopped.
        let _ = requests.blocking_send(DriverRequest::SnapshotWritten(written));
    };
    let thread = std::thread::Builder::new().name("snapshot".to_owned());
    if let Err(error) = thread.spawn(work) {
        let failed = Err(SnapshotError::NoThread(error));
        // If the queue is also full, no snapshot is written until a restart, and the log keeps
        // growing.
        let _ = error_sender.try_send(DriverRequest::SnapshotWritten(failed));
    }
}
