//! Causes one fault.

use std::time::Duration;

use anyhow::Context;
use convoy_client::ClientError;
use convoy_common::ids::JobId;
use convoy_common::scenario::Action;
use convoy_proto::v1;
use convoy_proto::v1::node_fault::Fault as NodeFault;
use futures::future::join_all;
use tokio::time::timeout;

use super::Conductor;
use crate::chaos::answers::{Answer, ask};
use crate::chaos::disk_replacement::DiskReplacement;
use crate::chaos::orders::{Hit, Known, Order, Subject, orders};
use crate::chaos::own_cluster::{OwnCluster, tending};
use crate::chaos::record::Caused;
use crate::chaos::schedule::Planned;
use crate::workplace::now;

/// For the coordinators to tell how the cluster is. Without a leader the fault waits, and the job
/// is followed meanwhile.
const KNOWN_LIMIT: Duration = Duration::from_secs(2);

/// What came of a fault that does not wait any more.
pub(super) struct Tried {
    pub(super) caused: Option<Caused>,
    /// Why it did not happen to everyone who was meant, as far as is known.
    pub(super) failed: Option<String>,
}

impl Conductor {
    /// Causes a fault now, or says what it has to wait for.
    pub(super) async fn cause(
        &mut self,
        planned: &Planned,
        job: Option<&JobId>,
    ) -> anyhow::Result<Result<Tried, String>> {
        let hits = match self.hits(planned, job).await? {
            Ok(hits) => hits,
            Err(reason) => return Ok(Err(reason)),
        };
        let at = now();
        let (mut subjects, mut done) = (Vec::new(), Vec::new());
        for hit in &hits {
            if let Some((subject, what)) = self.prepare(hit, planned.fault.duration_ms())? {
                subjects.push(subject);
                done.push(what);
            }
            if let (Order::UrgentJob { workers }, Some(job)) = (&hit.order, job) {
                let lasts = Duration::from_millis(planned.fault.duration_ms());
                let submitted = self.urgent.submit(&self.jobs, job, *workers, lasts);
                match tending(&mut self.own, submitted).await? {
                    Ok(urgent) => done.push(format!("urgent job {urgent} was submitted")),
                    Err(error) => return Ok(Err(error.to_string())),
                }
            }
        }
        let asked = hits
            .iter()
            .map(|hit| ask(&self.jobs, &self.chaos, &hit.order));
        let answers = tending(&mut self.own, join_all(asked)).await?;
        let (mut refused, mut lost) = (Vec::new(), Vec::new());
        for (hit, answer) in hits.into_iter().zip(answers) {
            match answer {
                Some(Answer::Done(what)) => {
                    if let Order::EndDrain(node) = &hit.order {
                        self.drains.forget(node);
                    }
                    subjects.extend(hit.subject);
                    done.push(what);
                }
                Some(Answer::Refused(reason)) => {
                    self.take_back(&hit);
                    refused.push(reason);
                }
                Some(Answer::Lost(reason)) => lost.push(reason),
                None => {}
            }
        }
        if done.is_empty() && lost.is_empty() {
            return Ok(Err(refused.join("; ")));
        }
        let failed = [refused, lost].concat();
        Ok(Ok(Tried {
            caused: (!done.is_empty()).then(|| Caused {
                at,
                there: now(),
                action: planned.fault.action,
                subjects,
                done,
            }),
            failed: (!failed.is_empty()).then(|| failed.join("; ")),
        }))
    }

    /// Whom the fault would hit now, or what it has to wait for.
    async fn hits(
        &mut self,
        planned: &Planned,
        job: Option<&JobId>,
    ) -> anyhow::Result<Result<Vec<Hit>, String>> {
        if planned.fault.action == Action::ReplaceDisk
            && let Some(replacement) = &self.replacement
        {
            return Ok(Err(replacement.to_string()));
        }
        let known = self.known(job).await?;
        Ok(known.and_then(|known| orders(&planned.fault, planned.draw, &known)))
    }

    /// The cluster as it is now, or why nobody tells.
    async fn known(&mut self, job: Option<&JobId>) -> anyhow::Result<Result<Known, String>> {
        let is_own = self.own.is_some();
        let linked = self
            .own
            .as_ref()
            .map(OwnCluster::linked)
            .unwrap_or_default();
        let asked = async {
            Ok::<_, ClientError>(Known {
                job: match job {
                    Some(job) => self.jobs.describe(job).await?,
                    None => v1::JobView::default(),
                },
                nodes: self.jobs.list_nodes().await?,
                coordinators: self.coordinators.status().await?,
                drained: self.drains.nodes(),
                is_own,
                linked,
                has_urgent_job: self.urgent.is_open(),
            })
        };
        let known = tending(&mut self.own, timeout(KNOWN_LIMIT, asked)).await?;
        Ok(match known {
            Ok(known) => known.map_err(|error| error.to_string()),
            Err(_) => Err(format!(
                "no coordinator described the cluster within {KNOWN_LIMIT:?}"
            )),
        })
    }

    /// Notes what is to be undone later and whose end is no crash, before anybody is asked; starts
    /// what only this process can start.
    fn prepare(&mut self, hit: &Hit, lasts_ms: u64) -> anyhow::Result<Option<(Subject, String)>> {
        match &hit.order {
            Order::StartNode => {
                let own = self.own.as_mut();
                let own = own.context("there is no cluster to add a node to")?;
                let name = own.add_node()?;
                let what = format!("{name} was started");
                return Ok(Some((Subject::Node(name), what)));
            }
            Order::CutLink(node) => {
                let time = Duration::from_millis(lasts_ms);
                let own = self.own.as_mut();
                own.context("there is no link to cut")?.cut(node, time)?;
                let what = format!("cut {node} off from everyone for {time:?}");
                return Ok(Some((Subject::Node(node.to_string()), what)));
            }
            Order::Node(node, NodeFault::Mend(_)) => {
                if let Some(own) = &mut self.own {
                    own.heal(Some(node))?;
                }
            }
            Order::ReplaceDisk(node) => {
                self.replacement = Some(DiskReplacement::new(node.clone()));
                let what = format!("{node} drains and gets an empty disk");
                return Ok(Some((Subject::Node(node.to_string()), what)));
            }
            Order::Drain(node) => self.drains.begin(node, lasts_ms),
            Order::Node(..)
            | Order::Coordinator(..)
            | Order::EndDrain(_)
            | Order::UrgentJob { .. } => {}
        }
        if let (Some(own), Some(subject)) = (&mut self.own, hit.killed()) {
            own.expect_end(subject);
        }
        Ok(None)
    }

    /// What was prepared will not happen.
    fn take_back(&mut self, hit: &Hit) {
        if let Order::Drain(node) = &hit.order {
            self.drains.forget(node);
        }
        if let (Some(own), Some(subject)) = (&mut self.own, hit.killed()) {
            own.expect_no_end(subject);
        }
    }
}
