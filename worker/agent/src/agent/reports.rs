//! The agent's reports to the coordinator: responses to its requests, and status updates.

use std::sync::Arc;
use std::time::Duration;

use convoy_common::limits::MAX_LOG_READS;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_wire::owner::parse_job_owner;
use convoy_wire::parse_worker_ref;
use convoy_wire::stacks::process_stacks;
use tokio::time::timeout;

use super::{Agent, Event};
use crate::chaos::ChaosError;
use crate::errors::error_text;
use crate::load::NodeLoad;
use crate::log_part::{self, LogPart};
use crate::slice_part;
use crate::wire;
use crate::worker_process::WorkerContext;
use crate::{cleaning, copies, loss_files, output_files};

/// Timeout for queueing a report, so that a coordinator that stops reading can't block signal
/// handling. Dropping a report is safe, because a new session resends everything.
const REPORT_TIMEOUT: Duration = Duration::from_secs(1);

impl Agent {
    /// Reads part of a log, checkpoint slice, loss file or output file on a blocking thread, since
    /// the disk may be slow, and reports it when done.
    pub(super) fn handle_read(
        &self,
        v1::ReadLog {
            request,
            what: log_request,
            slice,
            losses,
            outputs,
            owner,
        }: v1::ReadLog,
    ) {
        let Ok(permit) = Arc::clone(&self.log_reads).try_acquire_owned() else {
            let busy =
                format!("the node's agent is busy reading {MAX_LOG_READS} other files: try again");
            return self.report_log_read(wire::log_read(request, Err(busy)));
        };
        self.spawn_blocking(move |context| {
            let describe = |error| error_text(&error);
            // The request names one kind of file. If it names none, it is for a log.
            let part = match (slice, losses, outputs) {
                (Some(slice), ..) => slice_part::read(slice).map_err(describe),
                (_, Some(losses), _) => loss_files::read(context, *losses, owner).map_err(describe),
                (.., Some(outputs)) => output_files::read(context, *outputs).map_err(describe),
                (None, None, None) => read_log(context, log_request, owner),
            };
            let report = wire::log_read(request, part);
            Event::LogRead { report, permit }
        });
    }

    /// Copies a checkpoint from another node in the background, and reports the result.
    pub(super) fn copy_checkpoint(&self, order: v1::KeepCopy) {
        let (context, events) = (Arc::clone(&self.context), self.events.clone());
        tokio::spawn(async move {
            // The send fails only if the agent has exited.
            let _ = events.send(Event::CopyFinished(
                copies::ensure_copy(&context, order).await,
            ));
        });
    }

    /// Deletes a checkpoint copy in the background, and reports the result.
    pub(super) fn delete_copy(&self, checkpoint: v1::KeptCheckpoint) {
        self.spawn_blocking(|context| {
            Event::CopyFinished(copies::delete_copy(context, checkpoint))
        });
    }

    pub(super) fn clean(&self, directive: v1::Clean) {
        let context = Arc::clone(&self.context);
        self.respond_in_session(move || cleaning::clean(&context, &directive));
    }

    /// Responds with the stacks of a watched command's worker.
    pub(super) fn report_stacks(&self, worker: v1::WorkerRef) {
        let context = Arc::clone(&self.context);
        self.respond_in_session(move || {
            let parsed = parse_worker_ref(Some(&worker));
            let stacks = parsed.map(|parsed| context.watched.read_stacks(&parsed));
            Report::WorkerStacks(v1::WorkerStacks {
                worker: Some(worker),
                stacks: stacks.ok().map(process_stacks),
            })
        });
    }

    /// Runs `work` on a blocking thread. Responds only in the current session, since the next
    /// leader did not send the request.
    pub(super) fn respond_in_session(&self, work: impl FnOnce() -> Report + Send + 'static) {
        let reporter = self.reporter.clone();
        tokio::spawn(async move {
            if let (Ok(report), Some(reporter)) =
                (tokio::task::spawn_blocking(work).await, reporter)
                && let Err(error) = reporter.send(report).await
            {
                tracing::debug!(%error, "not reported");
            }
        });
    }

    pub(super) fn inject_fault(&self, request: u64, fault: Option<v1::NodeFault>) {
        let (chaos, processes) = (self.chaos.clone(), self.processes.clone());
        // Respond only in this session: the next leader does not know the request.
        let reporter = self.reporter.clone();
        let respond = move |result| {
            let report = wire::fault_report(request, result);
            let sent = reporter.map(|reporter| reporter.try_send(report));
            // `None` means that there is no session, and `Ok(false)` that its queue is full.
            if !matches!(sent, Some(Ok(true))) {
                tracing::warn!(
                    request,
                    "cannot tell the coordinator whether a chaos test's fault was injected"
                );
            }
        };
        match chaos {
            None => respond(Err(ChaosError::Forbidden.to_string())),
            Some(chaos) => drop(tokio::spawn(async move {
                chaos.handle_request(fault, &processes, respond).await;
            })),
        }
    }

    /// Drops the response if the coordinator is not reading, so that heartbeats never wait behind
    /// log data.
    pub(super) fn report_log_read(&self, report: Report) {
        let Some(reporter) = &self.reporter else {
            return;
        };
        match reporter.try_send_large(report) {
            Ok(true) => {}
            Ok(false) => tracing::debug!("dropped a log response: the queue is full"),
            Err(error) => tracing::debug!(%error, "not reported"),
        }
    }

    pub(super) async fn report(&self, report: Report) {
        let Some(reporter) = &self.reporter else {
            return;
        };
        match timeout(REPORT_TIMEOUT, reporter.send(report)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, "not reported"),
            Err(_) => tracing::warn!("timed out sending a status report to the coordinator"),
        }
    }

    /// Resends the reports that the previous coordinator may not have received.
    pub(super) async fn resend_reports(&self) {
        for report in self.copies.to_resend() {
            self.report(report).await;
        }
        self.report_leaving().await;
    }

    pub(super) async fn report_leaving(&self) {
        if let Some(reason) = self.drain.reason() {
            let reason = reason.to_owned();
            self.report(Report::Leaving(v1::AgentLeaving { reason }))
                .await;
        }
    }

    /// Reports the node's load. Skips it if other reports are queued, since the next sample
    /// supersedes it.
    pub(super) fn report_load(&self, load: NodeLoad) {
        let status = wire::NodeStatus {
            context: &self.context,
            disk_free_bytes: self.node_health.disk.free_bytes,
            withheld: self.withheld.as_ref(),
            fault: self.fault(),
        };
        let report = wire::load(load, status);
        if let Some(reporter) = &self.reporter
            && !matches!(reporter.try_send(report), Ok(true))
        {
            tracing::debug!("dropped a load report");
        }
    }
}

fn read_log(
    context: &WorkerContext,
    log_request: Option<v1::ReadLogRequest>,
    owner: Option<v1::JobOwner>,
) -> Result<LogPart, String> {
    let of_packages = log_request
        .as_ref()
        .is_some_and(|request| request.of_packages);
    let (worker, log_start) =
        wire::parse_log_request(log_request).map_err(|error| error.to_string())?;
    let owner = parse_job_owner(owner).map_err(|error| error.to_string())?;
    let folder = context.folders.logs(&worker.job, owner);
    let folder = folder.map_err(|error| error.to_string())?;
    let part = match of_packages {
        true => log_part::read_of_packages(&folder, log_start),
        false => log_part::read(&folder, &worker, log_start),
    };
    part.map_err(|error| error.to_string())
}
