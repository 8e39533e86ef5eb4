//! Converts between the protobuf messages of an agent's session and the types of its worker roster.

use convoy_common::exit::ExitCause;
use convoy_common::ids::{SlotIndex, WorkerRef};
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_wire::command::{parse_rendezvous, rank_failure};
use convoy_wire::exit::exit_cause;
use convoy_wire::owner::parse_job_owner;
use convoy_wire::{MalformedMessage, parse_worker_ref, worker_ref};

use super::{Assignment, ExitReport, Roster, StartedWorker};

/// Returns the assigned workers, the departing workers, and whether a draining agent may exit.
///
/// # Errors
/// If a worker reference is missing or malformed.
pub fn parse_desired(
    desired: v1::DesiredWorkers,
) -> Result<(Vec<Assignment>, Vec<WorkerRef>, bool), MalformedMessage> {
    let workers = desired.workers.into_iter().map(|assignment| {
        let worker = parse_worker_ref(assignment.worker.as_ref())?;
        Ok(Assignment {
            owner: parse_job_owner(assignment.owner)?,
            worker,
            slot: SlotIndex(assignment.slot),
            spec_json: assignment.spec_json,
            token: assignment.token,
            is_confined: assignment.is_confined,
            user: Some(assignment.user).filter(|user| !user.is_empty()),
            rendezvous: assignment.rendezvous.map(parse_rendezvous),
        })
    });
    let departing = desired.departing.iter();
    let departing = departing.map(|worker| parse_worker_ref(Some(worker)));
    Ok((
        workers.collect::<Result<_, _>>()?,
        departing.collect::<Result<_, _>>()?,
        desired.may_go,
    ))
}

impl Roster {
    /// The message for [`super::RosterAction::ReportStarted`].
    #[must_use]
    pub fn start_report(&self, started: &StartedWorker) -> Report {
        Report::WorkerStarted(v1::WorkerStarted {
            worker: Some(worker_ref(&started.worker)),
            pid: started.pid,
            master_port: started.master_port.map(u32::from),
            log_path: started.log_path.to_string_lossy().into_owned(),
            owner_token: self.token(&started.worker.job).map(|token| token.0),
        })
    }

    /// The message for [`super::RosterAction::ReportExited`].
    #[must_use]
    pub fn exit_report(&self, exit_report: ExitReport) -> Report {
        Report::WorkerExited(self.exit_message(exit_report))
    }

    pub(super) fn exit_message(&self, exit_report: ExitReport) -> v1::WorkerExited {
        let log_path = exit_report.log_path.unwrap_or_default();
        v1::WorkerExited {
            worker: Some(worker_ref(&exit_report.worker)),
            pid: exit_report.pid.unwrap_or(0),
            how: exit_report.description,
            clean: exit_report.cause == ExitCause::Completed,
            cause: exit_cause(exit_report.cause).into(),
            last_lines: exit_report.last_lines,
            rank_failure: exit_report.rank_failure.map(rank_failure),
            log_path: log_path.to_string_lossy().into_owned(),
            owner_token: self.token(&exit_report.worker.job).map(|token| token.0),
        }
    }
}
