//! Size limits for the worker reports whose text the leader stores, commits or forwards unchanged.
//! A worker may run a non-admin user's code, so its reports can't be trusted to be small.

use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report;
use prost::Message as _;
use tonic::Status;

/// Enough for an address and a few names.
const MAX_HELLO_BYTES: usize = 2 << 10;
/// Enough for the longest path, a file name and the hashes of a checkpoint file.
const MAX_SLICE_BYTES: usize = 6 << 10;
/// Enough for a few error messages with paths.
const MAX_HEARTBEAT_BYTES: usize = 64 << 10;

/// Returns the report in `message`, or an error if it exceeds the limit for its kind.
pub(super) fn checked(message: v1::WorkerReport) -> Result<Option<Report>, Status> {
    let limit = match &message.report {
        Some(Report::Hello(_)) => MAX_HELLO_BYTES,
        Some(Report::SliceWritten(_)) => MAX_SLICE_BYTES,
        Some(Report::Heartbeat(_)) => MAX_HEARTBEAT_BYTES,
        Some(_) | None => return Ok(message.report),
    };
    match message.encoded_len() {
        bytes if bytes > limit => Err(Status::invalid_argument(format!(
            "malformed message: a worker's report has {bytes} bytes, but at most {limit} are allowed"
        ))),
        _ => Ok(message.report),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slice_with_a_folder_longer_than_any_path_is_rejected() {
        let check_folder = |bytes| {
            let written = v1::SliceWritten {
                folder: "a".repeat(bytes),
                ..Default::default()
            };
            checked(v1::WorkerReport {
                report: Some(Report::SliceWritten(written)),
            })
        };
        assert!(check_folder(4 << 10).is_ok());
        assert!(check_folder(1 << 20).is_err());
    }
}
