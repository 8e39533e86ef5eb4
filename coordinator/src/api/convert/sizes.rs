//! Size limits for the worker reports whose text the leader stores, commits or forwards unchanged.
//! A worker may run a non-admin user's code, so its reports can't be trusted to be small. Also
//! limits the pages of lists, whose rows contain what such users have submitted.

use convoy_common::limits::MAX_MESSAGE_BYTES;
use convoy_proto::v1;
use convoy_proto::v1::worker_report::Report;
use prost::Message;
use tonic::Status;

/// Enough for an address and a few names.
const MAX_HELLO_BYTES: usize = 2 << 10;
/// Enough for the longest path, a file name and the hashes of a checkpoint file.
const MAX_SLICE_BYTES: usize = 6 << 10;
/// Enough for a few error messages with paths.
const MAX_HEARTBEAT_BYTES: usize = 64 << 10;
/// Leaves room in a message for the tags and lengths of a page's rows.
const MAX_PAGE_BYTES: usize = MAX_MESSAGE_BYTES - (64 << 10);

/// Removes the rows that don't fit into a message, and returns whether there were any. The client
/// gets them with the next page.
pub(in crate::api) fn truncate_page(rows: &mut Vec<impl Message>) -> bool {
    let mut bytes = 0;
    let first_excess = rows.iter().position(|row| {
        bytes += row.encoded_len();
        bytes > MAX_PAGE_BYTES
    });
    rows.truncate(first_excess.unwrap_or(rows.len()));
    first_excess.is_some()
}

/// Returns the report in `message`, or an error if it exceeds the limit for its kind.
pub(super) fn checked(message: v1::WorkerReport) -> Result<Option<Report>, Status> {
    let limit = match &message.report {
        Some(Report::Hello(_)) => MAX_HELLO_BYTES,
        Some(Report::SliceWritten(_)) => MAX_SLICE_BYTES,
        // Only its recording is used, which is cut to the limits of a profile instead.
        Some(Report::Heartbeat(v1::Heartbeat {
            recording: Some(_),
            not_finite: None,
            stacks: None,
            ..
        })) => MAX_MESSAGE_BYTES,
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
    fn page_of_large_rows_is_cut_to_fit_into_a_message() {
        let row = v1::JobSummary {
            reason: "x".repeat(10_000),
            ..Default::default()
        };
        let mut page = v1::ListJobsReply {
            jobs: vec![row; 500],
            more: true,
        };
        assert!(truncate_page(&mut page.jobs));
        assert!(page.jobs.len() > 400 && page.encoded_len() <= MAX_MESSAGE_BYTES);
        assert!(!truncate_page(&mut page.jobs));
    }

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
