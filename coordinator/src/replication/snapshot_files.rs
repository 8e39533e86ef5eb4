//! The state in snapshot files.

use std::io::{self, Write as _};

use bytes::Bytes;
use convoy_consensus::FatalError;
use convoy_journal::{Disk, JournalError, RealDisk, SnapshotMeta, SnapshotWriter, Snapshots};
use convoy_state_machine::Cluster;
use convoy_state_machine::codec::{self, CodecError};
use tokio::sync::mpsc;

use super::log::Save;
use super::request::Request;

/// A snapshot that could not be written or read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SnapshotError {
    #[error("the snapshot of entry {index} can't be used: {source}")]
    File { index: u64, source: JournalError },
    #[error("the snapshot of entry {index} can't be used: {source}")]
    State { index: u64, source: CodecError },
    #[error("the snapshot of entry {index} could not be written: {source}")]
    Content { index: u64, source: io::Error },
    #[error("the snapshot of entry {index} broke off")]
    BrokenOff { index: u64 },
    #[error("there is no thread to write a snapshot: {0}")]
    NoThread(io::Error),
}

impl SnapshotError {
    /// The reason, if the replica can go on all the same: another snapshot is tried.
    ///
    /// # Errors
    /// If nobody knows any more what is durable.
    pub(crate) fn borne(self) -> Result<String, FatalError> {
        match self {
            Self::File { source, .. } if source.is_fatal() => Err(FatalError::Journal(source)),
            error @ (Self::File { .. }
            | Self::State { .. }
            | Self::Content { .. }
            | Self::BrokenOff { .. }
            | Self::NoThread(_)) => Ok(error.to_string()),
        }
    }
}

/// A state on its way to the disk. All of it is written but the end, which puts it in its place.
pub struct Writing<D: Disk> {
    meta: SnapshotMeta,
    writer: Result<SnapshotWriter<D>, SnapshotError>,
}

impl<D: Disk> Writing<D> {
    pub(super) fn begin(snapshots: &Snapshots<D>, meta: SnapshotMeta, cluster: &Cluster) -> Self {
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

    /// Whether there is an end to be written.
    #[must_use]
    pub fn is_begun(&self) -> bool {
        self.writer.is_ok()
    }

    pub(crate) fn end(self) -> Result<SnapshotMeta, SnapshotError> {
        let index = self.meta.index;
        let ended = self.writer?.finish();
        ended.map_err(|source| SnapshotError::File { index, source })?;
        Ok(self.meta)
    }
}

/// Puts a leader's snapshot in its place: everything up to an empty piece.
pub(super) fn install<D: Disk>(
    snapshots: &Snapshots<D>,
    meta: SnapshotMeta,
    pieces: impl Iterator<Item = Bytes>,
) -> Result<(), SnapshotError> {
    let index = meta.index;
    let failed = |source| SnapshotError::File { index, source };
    let mut writer = snapshots.writer(meta).map_err(failed)?;
    for piece in pieces {
        if piece.is_empty() {
            return writer.finish().map_err(failed);
        }
        let written = writer.write_all(&piece);
        written.map_err(|source| SnapshotError::Content { index, source })?;
    }
    Err(SnapshotError::BrokenOff { index })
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

/// Writes states, each on a thread of its own; the replica's driver hears what became of it.
pub(super) fn beside(snapshots: Snapshots<RealDisk>, requests: mpsc::Sender<Request>) -> Save {
    Box::new(move |meta, cluster| {
        write_aside(snapshots.clone(), meta, cluster, requests.clone());
    })
}

fn write_aside(
    snapshots: Snapshots<RealDisk>,
    meta: SnapshotMeta,
    cluster: Cluster,
    requests: mpsc::Sender<Request>,
) {
    let for_want_of_a_thread = requests.clone();
    let work = move || {
        let written = Writing::begin(&snapshots, meta, &cluster).end();
        // The driver that would want to know may have ended.
        let _ = requests.blocking_send(Request::SnapshotWritten(written));
    };
    let thread = std::thread::Builder::new().name("snapshot".to_owned());
    if let Err(error) = thread.spawn(work) {
        let failed = Err(SnapshotError::NoThread(error));
        // If the queue is full too, none is written until the next start, and the log grows.
        let _ = for_want_of_a_thread.try_send(Request::SnapshotWritten(failed));
    }
}
