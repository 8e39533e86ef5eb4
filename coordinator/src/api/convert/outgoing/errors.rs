//! Converts the errors of the leader loop to gRPC statuses.

use convoy_access::grpc::DIAGNOSTIC_HEADER;
use convoy_state_machine::Rejection;
use convoy_wire::redirect::Redirect;
use prost::Message;
use tonic::Status;
use tonic::metadata::MetadataValue;

use crate::leader::LeaderError;

/// Proxies allow as little as 4 KiB for all headers, which also hold the status's message.
const MAX_ENCODED_BYTES: usize = 1 << 10;

/// Maps an error of the leader loop to a gRPC status, whose code tells clients whether to retry.
/// Its message is complete, since a long diagnostic is omitted.
pub(in crate::api) fn status(error: &LeaderError) -> Status {
    let mut status = plain_status(error);
    let Some(diagnostic) = error.diagnostic() else {
        return status;
    };
    let encoded = convoy_wire::diagnostic::diagnostic(&diagnostic).encode_to_vec();
    if encoded.len() <= MAX_ENCODED_BYTES {
        let value = MetadataValue::from_bytes(&encoded);
        status.metadata_mut().insert_bin(DIAGNOSTIC_HEADER, value);
    }
    status
}

fn plain_status(error: &LeaderError) -> Status {
    let text = error.to_string();
    match error {
        LeaderError::NotLeader { leader } => {
            let leader = leader.clone();
            Redirect { leader }.status()
        }
        LeaderError::OutcomeUnknown { leader } => {
            let leader = leader.clone();
            Redirect { leader }.undecided_status()
        }
        LeaderError::NoSuchJob { .. }
        | LeaderError::NoProfile { .. }
        | LeaderError::State(Rejection::UnknownJob { .. } | Rejection::UnknownNode { .. }) => {
            Status::not_found(text)
        }
        LeaderError::State(Rejection::NotOwner { .. } | Rejection::PriorityNotAllowed { .. }) => {
            Status::permission_denied(text)
        }
        LeaderError::Invalid(_) | LeaderError::SequenceReused { .. } => {
            Status::invalid_argument(text)
        }
        LeaderError::DiskFull { .. } => Status::resource_exhausted(text),
        // Retryable: a silent or slow peer was paused or partitioned, and will open a new session.
        LeaderError::ShuttingDown
        | LeaderError::Silent { .. }
        | LeaderError::Slow { .. }
        | LeaderError::Evicted { .. }
        | LeaderError::RetryLater(_) => Status::unavailable(text),
        // gRPC defines this code to mean that the operation may still have been performed.
        LeaderError::FaultOutcomeUnknown { .. } => Status::deadline_exceeded(text),
        // This attempt reached no agent, but an earlier one may have.
        LeaderError::FaultNotSent { .. } => Status::aborted(text),
        LeaderError::Replaced { .. } | LeaderError::DuplicateAgent { .. } => Status::aborted(text),
        LeaderError::State(_)
        | LeaderError::NodeHasLastFiles { .. }
        | LeaderError::MembershipChange(_)
        | LeaderError::NodeUnreachable { .. }
        | LeaderError::FaultNotInjected { .. }
        | LeaderError::CleanupFailed(_)
        | LeaderError::ProfileNotStarted(_)
        | LeaderError::NoLog { .. }
        | LeaderError::NoLosses { .. }
        | LeaderError::NoOutputs { .. }
        | LeaderError::NoSlice { .. } => Status::failed_precondition(text),
    }
}

#[cfg(test)]
mod tests {
    use convoy_proto::v1;

    use super::*;

    #[test]
    fn rejection_is_sent_with_its_diagnostic_unless_that_is_too_long() {
        let rejection = Rejection::TooManyOpenJobs { open: 3 };
        let sent = status(&LeaderError::State(rejection.clone()));
        assert_eq!(sent.message(), rejection.to_string());
        let encoded = sent.metadata().get_bin(DIAGNOSTIC_HEADER).unwrap();
        let wire = v1::Diagnostic::decode(encoded.to_bytes().unwrap()).unwrap();
        let received = convoy_wire::diagnostic::parse_diagnostic(wire);
        assert_eq!(received, rejection.diagnostic());

        let name = "x".repeat(MAX_ENCODED_BYTES);
        let sent = status(&LeaderError::State(Rejection::InvalidName { name }));
        assert!(sent.metadata().is_empty());
    }
}
