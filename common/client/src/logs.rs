//! Reads a worker's log in chunks, through the leader.

use convoy_common::ids::WorkerRef;
use convoy_proto::v1;
use convoy_proto::v1::read_log_request::From as WireFrom;
use convoy_wire::worker_ref;

use crate::error::ClientError;
use crate::jobs::{CALL_TIMEOUT, JobsClient, stub};

/// Where to start reading a log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogFrom {
    /// A byte offset from the start.
    Offset(u64),
    /// This many lines before the end, at most [`convoy_common::limits::MAX_TAIL_LINES`].
    LastLines(u32),
}

impl JobsClient {
    /// Reads one message's worth of a worker's log from the node that stores it.
    ///
    /// # Errors
    /// If the leader can't be found, the node is unreachable, or the worker has been replaced.
    pub async fn read_log(
        &self,
        worker: &WorkerRef,
        from: LogFrom,
    ) -> Result<v1::LogPart, ClientError> {
        self.read_any_log(worker, from, false).await
    }

    /// Like [`Self::read_log`], for the installation of the job's packages on the worker's node.
    ///
    /// # Errors
    /// As [`Self::read_log`], or if that node has installed no packages for the job.
    pub async fn read_packages_log(
        &self,
        worker: &WorkerRef,
        from: LogFrom,
    ) -> Result<v1::LogPart, ClientError> {
        self.read_any_log(worker, from, true).await
    }

    async fn read_any_log(
        &self,
        worker: &WorkerRef,
        from: LogFrom,
        of_packages: bool,
    ) -> Result<v1::LogPart, ClientError> {
        let from = match from {
            LogFrom::Offset(offset) => WireFrom::Offset(offset),
            LogFrom::LastLines(lines) => WireFrom::LastLines(lines),
        };
        let request = v1::ReadLogRequest {
            worker: Some(worker_ref(worker)),
            from: Some(from),
            of_packages,
        };
        let read = |connection| async { stub(connection).read_log(request.clone()).await };
        self.caller.query("show the log", CALL_TIMEOUT, read).await
    }
}
