//! Limits the reports of workers whose text the leader keeps, commits or passes on unchanged. A
//! worker may run a member's code.

use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report;
use prost::Message as _;
use tonic::Status;

/// An address and some names.
const MAX_HELLO_BYTES: usize = 2 << 10;
/// The longest path, a file name and hashes.
const MAX_SLICE_BYTES: usize = 6 << 10;
/// Some errors with paths.
const MAX_HEARTBEAT_BYTES: usize = 64 << 10;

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
