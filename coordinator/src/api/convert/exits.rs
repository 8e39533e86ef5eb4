//! Parses an agent's report that a worker process has started or exited, and a worker's report of
//! its own failure.

use convoy_common::limits::MAX_SLOTS;
use convoy_common::owner::OwnerToken;
use convoy_proto::v1;
use convoy_state_machine::job::ExitReport;
use convoy_wire::command::{parse_port, parse_rank_failure};
use convoy_wire::diagnostic::parse_diagnostic;
use convoy_wire::exit::parse_exit_cause;
use convoy_wire::{MalformedMessage, parse_worker_ref};
use tonic::Status;

use crate::leader::{AgentReport, WorkerExit, WorkerReport};

pub(super) fn parse_started(wire: v1::WorkerStarted) -> Result<AgentReport, Status> {
    Ok(AgentReport::Started {
        worker: parse_worker_ref(wire.worker.as_ref())?,
        token: wire.owner_token.map(OwnerToken),
        pid: wire.pid,
        log_path: wire.log_path,
        master_port: parse_port(wire.master_port),
    })
}

pub(super) fn parse_exited(wire: v1::WorkerExited) -> Result<AgentReport, Status> {
    let exit = parse_exit(wire)?;
    Ok(AgentReport::Exited {
        worker: exit.worker,
        token: exit.token,
        exit_report: exit.exit_report,
    })
}

/// Only a worker that holds a slot has an unconfirmed exit, so any further ones are ignored.
pub(super) fn parse_command_exits(
    wire: Option<v1::CommandExits>,
) -> Result<Vec<WorkerExit>, Status> {
    let exits = wire.unwrap_or_default().exits.into_iter();
    exits.take(MAX_SLOTS as usize).map(parse_exit).collect()
}

fn parse_exit(wire: v1::WorkerExited) -> Result<WorkerExit, Status> {
    Ok(WorkerExit {
        worker: parse_worker_ref(wire.worker.as_ref())?,
        token: wire.owner_token.map(OwnerToken),
        exit_report: ExitReport {
            pid: wire.pid,
            description: wire.how,
            clean: wire.clean,
            last_lines: wire.last_lines,
            log_path: wire.log_path,
            cause: parse_exit_cause(wire.cause),
            rank_failure: wire.rank_failure.map(parse_rank_failure),
        },
    })
}

pub(super) fn worker_failed(wire: v1::WorkerFailed) -> Result<WorkerReport, Status> {
    let missing = || MalformedMessage::missing("diagnostic");
    let failure = parse_diagnostic(*wire.diagnostic.ok_or_else(missing)?);
    Ok(match wire.is_script_fault {
        true => WorkerReport::ScriptFailed(failure),
        false => WorkerReport::Failed(failure),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_without_a_diagnostic_is_malformed() {
        let status = worker_failed(v1::WorkerFailed::default()).err();
        let code = status.as_ref().map(Status::code);
        assert_eq!(code, Some(tonic::Code::InvalidArgument));
    }
}
