//! What the agent tells the coordinator: answers to its questions, and what it should know anyway.

use std::sync::Arc;
use std::time::Duration;

use convoy_common::limits::MAX_LOG_READS;
use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_wire::owner::parse_job_owner;
use tokio::time::timeout;

use super::{Agent, Event};
use crate::chaos::ChaosError;
use crate::life::Workplace;
use crate::load::NodeLoad;
use crate::log_part::{self, LogPart};
use crate::slice_part;
use crate::wire;
use crate::{cleaning, copies};

/// A coordinator that reads nothing must not keep the agent from its signals; a new session reports all again.
const REPORT_LIMIT: Duration = Duration::from_secs(1);

impl Agent {
    /// Reads on a thread of its own, since a disk may be slow; the answer is reported when it is there.
    pub(super) fn read_part(
        &self,
        v1::ReadLog {
            request,
            what,
            slice,
            owner,
        }: v1::ReadLog,
    ) {
        let Ok(reading) = Arc::clone(&self.log_reads).try_acquire_owned() else {
            let busy = format!("its agent reads {MAX_LOG_READS} files already");
            return self.report_log_read(wire::log_read(request, Err(busy)));
        };
        let (workplace, events) = (Arc::clone(&self.workplace), self.events.clone());
        tokio::task::spawn_blocking(move || {
            let part = match slice {
                Some(slice) => slice_part::read(slice).map_err(|error| format!("{error:#}")),
                None => read_log(&workplace, what, owner),
            };
            // The agent receives as long as it sends.
            let _ = events.send(Event::LogRead {
                report: wire::log_read(request, part),
                reading,
            });
        });
    }

    /// Copies a checkpoint from another node; what became of it is reported later.
    pub(super) fn keep_copy(&self, order: v1::KeepCopy) {
        let (workplace, events) = (Arc::clone(&self.workplace), self.events.clone());
        tokio::spawn(async move {
            // The agent receives as long as it lives.
            let _ = events.send(Event::Copied(copies::keep(&workplace, order).await));
        });
    }

    /// The same for a copy that is not kept any more.
    pub(super) fn delete_copy(&self, which: v1::KeptCheckpoint) {
        let (workplace, events) = (Arc::clone(&self.workplace), self.events.clone());
        tokio::task::spawn_blocking(move || {
            let _ = events.send(Event::Copied(copies::drop_copy(&workplace, which)));
        });
    }

    pub(super) fn clean(&self, directive: v1::Clean) {
        let workplace = Arc::clone(&self.workplace);
        self.answer_in_session(move || cleaning::clean(&workplace, &directive));
    }

    /// Works on a thread of its own. Only this session is answered: the next leader did not ask.
    pub(super) fn answer_in_session(&self, work: impl FnOnce() -> Report + Send + 'static) {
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

    pub(super) fn disturb(&self, request: u64, fault: Option<v1::NodeFault>) {
        let (chaos, processes) = (self.chaos.clone(), self.processes.clone());
        // Only who asked knows what is answered: the next leader may be of an older build.
        let reporter = self.reporter.clone();
        let answer = move |done| {
            let report = wire::disturbed(request, done);
            let sent = reporter.map(|reporter| reporter.try_send(report));
            if !matches!(sent, Some(Ok(true))) {
                tracing::warn!(request, "nobody hears what became of a fault");
            }
        };
        match chaos {
            None => answer(Err(ChaosError::Forbidden.to_string())),
            Some(chaos) => drop(tokio::spawn(async move {
                chaos.obey(fault, &processes, answer).await;
            })),
        }
    }

    /// Whoever asked is told nothing if its coordinator does not read: signs of life must not wait for parts of logs.
    pub(super) fn report_log_read(&self, report: Report) {
        let Some(reporter) = &self.reporter else {
            return;
        };
        match reporter.try_send_large(report) {
            Ok(true) => {}
            Ok(false) => tracing::debug!("part of a log is not sent: others wait already"),
            Err(error) => tracing::debug!(%error, "not reported"),
        }
    }

    pub(super) async fn report(&self, report: Report) {
        let Some(reporter) = &self.reporter else {
            return;
        };
        match timeout(REPORT_LIMIT, reporter.send(report)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, "not reported"),
            Err(_) => tracing::warn!("the coordinator reads no reports"),
        }
    }

    /// What the coordinator before may not have heard.
    pub(super) async fn report_again(&self) {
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

    /// Tells how busy the node is, unless other reports wait already: the next one makes up for it.
    pub(super) fn report_load(&self, load: NodeLoad) {
        if let Some(reporter) = &self.reporter
            && !matches!(
                reporter.try_send(wire::load(
                    load,
                    self.fitness.disk.free_bytes,
                    self.withheld.as_ref()
                )),
                Ok(true)
            )
        {
            tracing::debug!("the load is not sent");
        }
    }
}

fn read_log(
    workplace: &Workplace,
    what: Option<v1::ReadLogRequest>,
    owner: Option<v1::JobOwner>,
) -> Result<LogPart, String> {
    let (worker, from) = wire::parse_log_wanted(what).map_err(|error| error.to_string())?;
    let folder = workplace
        .folders
        .logs(&worker.job, owner.map(parse_job_owner));
    let folder = folder.map_err(|error| error.to_string())?;
    log_part::read(&folder, &worker, from).map_err(|error| error.to_string())
}
