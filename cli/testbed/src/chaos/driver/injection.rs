//! Injects one fault of a chaos scenario: selects the targets, sends the commands and collects the
//! results.

use std::time::Duration;

use anyhow::Context;
use convoy_client::{ClientError, EventReader, EventsFrom};
use convoy_common::ids::JobId;
use convoy_proto::v1;
use convoy_proto::v1::node_fault::Fault as NodeFault;
use convoy_toml_files::scenario::Action;
use futures::future::join_all;
use tokio::time::timeout;

use super::ChaosDriver;
use crate::chaos::defences::expectations;
use crate::chaos::disk_replacement::DiskReplacement;
use crate::chaos::dispatch::{DispatchResult, send_command};
use crate::chaos::local_cluster::{LocalCluster, while_supervising};
use crate::chaos::record::InjectedFault;
use crate::chaos::schedule::ScheduledFault;
use crate::chaos::targeting::{
    ClusterSnapshot, FaultCommand, FaultTarget, Subject, resolve_targets,
};
use crate::timeline::UnixMicros;

/// Short, so that without a leader the fault is postponed and the driver keeps following the job.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(2);

/// The result of an injection that will not be retried.
pub(super) struct InjectionResult {
    pub(super) injected: Option<InjectedFault>,
    /// The errors of targets that rejected the fault or did not confirm it.
    pub(super) error: Option<String>,
}

impl ChaosDriver {
    /// Injects a fault. The inner error is the reason why it has to be postponed.
    pub(super) async fn inject(
        &mut self,
        scheduled_fault: &ScheduledFault,
        job: Option<&JobId>,
    ) -> anyhow::Result<Result<InjectionResult, String>> {
        let (targets, snapshot) = match self.select_targets(scheduled_fault, job).await? {
            Ok(selection) => selection,
            Err(reason) => return Ok(Err(reason)),
        };
        let expected = expectations(scheduled_fault.fault.action, &targets, &snapshot);
        let result = self.inject_into(targets, scheduled_fault, job).await?;
        let is_injected = result.as_ref().is_ok_and(|result| result.error.is_none());
        // Random faults overlap, so that one may end another before any defence acts.
        if is_injected && !scheduled_fault.is_random {
            self.expectations.extend(expected);
        }
        Ok(result)
    }

    async fn inject_into(
        &mut self,
        targets: Vec<FaultTarget>,
        scheduled_fault: &ScheduledFault,
        job: Option<&JobId>,
    ) -> anyhow::Result<Result<InjectionResult, String>> {
        let at = UnixMicros::now();
        // First do the parts that this process performs itself, then send the other commands.
        // `descriptions` has an entry for each effect that is known to have happened.
        let (mut subjects, mut descriptions) = (Vec::new(), Vec::new());
        for target in &targets {
            if let Some((subject, description)) =
                self.prepare(target, scheduled_fault.fault.duration_ms())?
            {
                subjects.push(subject);
                descriptions.push(description);
            }
            if let (FaultCommand::UrgentJob { workers }, Some(job)) = (&target.command, job) {
                let duration = Duration::from_millis(scheduled_fault.fault.duration_ms());
                let submitted = self.urgent.submit(&self.jobs, job, *workers, duration);
                match while_supervising(&mut self.local, submitted).await? {
                    Ok(urgent) => descriptions.push(format!("urgent job {urgent} was submitted")),
                    Err(error) => return Ok(Err(error.to_string())),
                }
            }
        }
        let requests = targets
            .iter()
            .map(|target| send_command(&self.jobs, &self.chaos, &target.command));
        let results = while_supervising(&mut self.local, join_all(requests)).await?;
        let (mut rejected, mut indeterminate) = (Vec::new(), Vec::new());
        for (target, result) in targets.into_iter().zip(results) {
            match result {
                Some(DispatchResult::Done(description)) => {
                    if let FaultCommand::EndDrain(node) = &target.command {
                        self.drains.remove(node);
                    }
                    subjects.extend(target.subject);
                    descriptions.push(description);
                }
                Some(DispatchResult::Rejected(reason)) => {
                    self.undo_prepare(&target);
                    rejected.push(reason);
                }
                Some(DispatchResult::Indeterminate(reason)) => indeterminate.push(reason),
                // This command was not sent: the loop above has already performed it.
                None => {}
            }
        }
        // Retry only if certainly nothing happened, so that no fault is injected twice.
        if descriptions.is_empty() && indeterminate.is_empty() {
            return Ok(Err(rejected.join("; ")));
        }
        let failures = [rejected, indeterminate].concat();
        Ok(Ok(InjectionResult {
            injected: (!descriptions.is_empty()).then(|| InjectedFault {
                at,
                confirmed_at: UnixMicros::now(),
                action: scheduled_fault.fault.action,
                subjects,
                done: descriptions,
            }),
            error: (!failures.is_empty()).then(|| failures.join("; ")),
        }))
    }

    /// The inner error is the reason why the fault has to be postponed.
    async fn select_targets(
        &mut self,
        scheduled_fault: &ScheduledFault,
        job: Option<&JobId>,
    ) -> anyhow::Result<Result<(Vec<FaultTarget>, ClusterSnapshot), String>> {
        if scheduled_fault.fault.action == Action::ReplaceDisk
            && let Some(replacement) = &self.replacement
        {
            return Ok(Err(replacement.to_string()));
        }
        let snapshot = self.fetch_snapshot(job).await?;
        Ok(snapshot.and_then(|snapshot| {
            let targets = resolve_targets(&scheduled_fault.fault, scheduled_fault.draw, &snapshot)?;
            Ok((targets, snapshot))
        }))
    }

    /// The inner error is the reason why the cluster's state is unavailable.
    async fn fetch_snapshot(
        &mut self,
        job: Option<&JobId>,
    ) -> anyhow::Result<Result<ClusterSnapshot, String>> {
        let is_local = self.local.is_some();
        let partitionable = self
            .local
            .as_ref()
            .map(LocalCluster::partitionable)
            .unwrap_or_default();
        let requests = async {
            let mut events = EventReader::new(self.jobs.clone(), None, EventsFrom::Newest(1));
            let newest_event = events.read().await?.events.pop();
            Ok::<_, ClientError>(ClusterSnapshot {
                job: match job {
                    Some(job) => self.jobs.describe(job).await?,
                    None => v1::JobView::default(),
                },
                nodes: self.jobs.list_nodes().await?,
                coordinators: self.coordinators.status().await?,
                drained: self.drains.nodes(),
                is_local,
                partitionable,
                has_urgent_job: self.urgent.is_open(),
                newest_event: newest_event.map_or(0, |event| event.number),
            })
        };
        let snapshot =
            while_supervising(&mut self.local, timeout(SNAPSHOT_TIMEOUT, requests)).await?;
        Ok(match snapshot {
            Ok(snapshot) => snapshot.map_err(|error| error.to_string()),
            Err(_) => Err(format!(
                "no coordinator returned the cluster's state within {SNAPSHOT_TIMEOUT:?}"
            )),
        })
    }

    /// Registers drains and expected exits before any request is sent. Some commands, such as
    /// starting a node, are executed here rather than sent; for those, returns their subject and
    /// description.
    fn prepare(
        &mut self,
        target: &FaultTarget,
        duration_ms: u64,
    ) -> anyhow::Result<Option<(Subject, String)>> {
        match &target.command {
            FaultCommand::StartNode => {
                let local = self.local.as_mut();
                let local = local
                    .context("nodes can be added only to a cluster that the scenario started")?;
                let name = local.add_node()?;
                let description = format!("{name} was started");
                return Ok(Some((Subject::Node(name), description)));
            }
            FaultCommand::CutLink(node) => {
                let time = Duration::from_millis(duration_ms);
                let local = self.local.as_mut();
                local
                    .context("links can be cut only in a cluster that the scenario started")?
                    .cut(node, time)?;
                let description = format!("cut {node} off from everyone for {time:?}");
                return Ok(Some((Subject::Node(node.to_string()), description)));
            }
            FaultCommand::Node(node, NodeFault::Mend(_)) => {
                if let Some(local) = &mut self.local {
                    local.heal(Some(node))?;
                }
            }
            FaultCommand::ReplaceDisk(node) => {
                self.replacement = Some(DiskReplacement::new(node.clone()));
                let description = format!("draining {node} to replace its disk with an empty one");
                return Ok(Some((Subject::Node(node.to_string()), description)));
            }
            FaultCommand::Drain(node) => self.drains.insert(node, duration_ms),
            FaultCommand::Node(..)
            | FaultCommand::Coordinator(..)
            | FaultCommand::EndDrain(_)
            | FaultCommand::UrgentJob { .. } => {}
        }
        if let (Some(local), Some(subject)) = (&mut self.local, target.killed_subject()) {
            local.expect_exit(subject);
        }
        Ok(None)
    }

    /// Reverts [`Self::prepare`] for a rejected command.
    fn undo_prepare(&mut self, target: &FaultTarget) {
        if let FaultCommand::Drain(node) = &target.command {
            self.drains.remove(node);
        }
        if let (Some(local), Some(subject)) = (&mut self.local, target.killed_subject()) {
            local.cancel_expected_exit(subject);
        }
    }
}
