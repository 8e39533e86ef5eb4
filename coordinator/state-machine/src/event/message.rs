//! Formats cluster events as one-sentence messages for users.
//!
//! Before rewording an event that cluster version 3 has, keep its old text in
//! `migrations/event_text.rs`.

use std::fmt::Write;
use std::time::Duration;

use convoy_common::ids::WorkerId;
use convoy_common::metrics::{format_metrics, is_measured};
use convoy_common::units;

use super::{EventSubject, Fact};
use crate::text::{describe_slow_worker, pluralize};

/// The message for `fact`. `format_workers` formats a list of workers; it is a parameter because
/// stored messages list every worker, while others shorten the list.
#[expect(clippy::too_many_lines, reason = "one arm for each fact")]
pub(crate) fn describe(
    fact: &Fact,
    subject: &EventSubject,
    format_workers: fn(&[WorkerId]) -> String,
) -> String {
    let job = subject.job.as_ref().map_or("", |job| job.as_str());
    let node = subject.node.as_ref().map_or("", |node| node.as_str());
    let worker = subject.worker.unwrap_or_default();
    let generation = subject.generation.unwrap_or_default();
    let step = subject.step.unwrap_or_default();
    match fact {
        Fact::JobSubmitted { workers } => {
            format!(
                "job {job} was submitted with {}",
                pluralize(*workers, "worker")
            )
        }
        Fact::JobPlaced { slots } => {
            format!("job {job} was assigned {}", pluralize(*slots, "slot"))
        }
        Fact::JobRestored { reason } if step.0 == 0 => {
            format!("job {job} restarted from step 0: {reason}")
        }
        Fact::JobRestored { reason } => {
            format!("job {job} rolled back to the checkpoint of step {step}: {reason}")
        }
        Fact::JobRestarted { reason } => format!("job {job} is restarting: {reason}"),
        Fact::LimitsSet { user, limits } => match user {
            Some(user) => format!("the limits of user {user} are now: {limits}"),
            None => format!("the default limits are now: {limits}"),
        },
        Fact::JobFinished { epochs: 0, .. } => format!("job {job} finished"),
        Fact::JobFinished {
            epochs,
            tested: counts,
            metrics,
        } => {
            let epochs = pluralize(*epochs, "epoch");
            let suffix =
                format_results(metrics, *counts).map_or_else(String::new, |all| format!(", {all}"));
            format!("job {job} finished after {epochs}{suffix}")
        }
        Fact::JobFailed { reason } => format!("job {job} failed: {reason}"),
        Fact::JobCancelled { reason } => format!("job {job} was cancelled: {reason}"),
        Fact::JobPaused { reason } => format!("job {job} was paused: {reason}"),
        Fact::JobWaitsLong { waited_ms, reason } => {
            let waited = units::duration(Duration::from_millis(*waited_ms));
            format!("job {job} has been waiting for {waited}: {reason}")
        }
        Fact::JobStalled { reason } => format!("job {job} is {reason}"),
        Fact::JobChanged { workers, priority } => {
            format!("job {job} was changed to --workers {workers} and {priority} priority")
        }
        Fact::JobResized {
            workers,
            reason,
            spares,
        } => {
            let size = format_size(*workers, *spares);
            match (workers, reason) {
                (0, Some(reason)) => format!("job {job} was paused and requeued: {reason}"),
                (_, Some(reason)) => format!("job {job} is scaling down to {size}: {reason}"),
                (_, None) => format!("job {job} is scaling up to {size}"),
            }
        }
        Fact::QuotaSet { user, slots: 0 } => format!("the quota of user {user} was removed"),
        Fact::QuotaSet { user, slots } => {
            format!("user {user} has a quota of {}", pluralize(*slots, "slot"))
        }
        Fact::JobRemoved { models: false } => format!("job {job} was removed"),
        Fact::JobRemoved { models: true } => format!("job {job} was removed with its models"),
        Fact::JobResumed { from_start: false } => format!("job {job} was resumed"),
        Fact::JobResumed { from_start: true } => format!("job {job} was resumed from step 0"),
        Fact::JobMoved { to } => {
            format!("job {job} is moving to other hardware after step {step}: {to}")
        }
        Fact::WorkerPlaced { workers } => {
            let mut text = format!("{} will be restarted", format_workers(workers));
            if subject.node.is_some() {
                let _ = write!(text, " on node {node}");
            }
            text
        }
        Fact::WorkerStarted { pid } => {
            format!("worker {worker} started on node {node} as process {pid}")
        }
        Fact::WorkerEnded { description } => {
            format!("worker {worker} on node {node} ended: {description}")
        }
        Fact::WorkerLost { description } => {
            format!("worker {worker} on node {node} was lost: {description}")
        }
        Fact::AttemptFailed { unreachable } => {
            let mut text = format!("job {job} could not form its next generation");
            if !unreachable.is_empty() {
                let _ = write!(
                    text,
                    ": {} could not be reached",
                    format_workers(unreachable)
                );
            }
            text
        }
        Fact::GenerationFormed {
            workers,
            job_size,
            spares,
        } => {
            let job_size = format_size(*job_size, *spares);
            format!("generation {generation} formed after step {step}: {workers} of {job_size}")
        }
        Fact::GenerationPlanned { workers: 0, .. } => {
            format!(
                "all workers are leaving: generation {generation} will start when new workers are ready"
            )
        }
        Fact::GenerationPlanned { workers, spares } => {
            let workers = format_size(*workers, *spares);
            format!(
                "generation {generation} will take over with {workers}, without pausing training"
            )
        }
        Fact::GenerationStarted { workers: 0 } => format!("all workers left after step {step}"),
        Fact::GenerationStarted { .. } => {
            format!("generation {generation} started training from step {step}")
        }
        Fact::Evaluated { samples: 0, .. } => format!("an epoch ended after step {step}"),
        Fact::Evaluated {
            correct,
            samples,
            metrics,
        } => {
            let results = format_results(metrics, correct.zip(Some(*samples)));
            format!(
                "{} after step {step}",
                results.as_deref().unwrap_or("evaluated")
            )
        }
        Fact::CheckpointSaved => format!("checkpoint of step {step} saved"),
        Fact::CheckpointLost { reason } => format!(
            "job {job} lost the last copy of its checkpoint of step {step}, on node {node}: {reason}"
        ),
        // The iterator yields at most one job, so this is a single description.
        Fact::StepNotFinite(found) => subject
            .job
            .iter()
            .map(|job| found.diagnostic(job).to_string())
            .collect(),
        Fact::WorkerSlow(slowness) => describe_slow_worker(worker, node, *slowness),
        Fact::NodeBarred { reason } => format!("job {job} avoids node {node}: {reason}"),
        Fact::NodeJoined {
            slots,
            host,
            withheld,
        } => {
            let mut text = format!("node {node} is up at {host}: {}", pluralize(*slots, "slot"));
            if let Some(withheld) = withheld {
                let (slots, reason) = (withheld.slots, &withheld.reason);
                let _ = write!(text, ", {slots} of them unusable: {reason}");
            }
            text
        }
        Fact::NodeSlotsChanged { slots, withheld } => {
            let unusable = withheld.as_ref().map_or(0, |withheld| withheld.slots);
            let (usable, all) = (slots.saturating_sub(unusable), pluralize(*slots, "slot"));
            let mut text = format!("node {node} can use {usable} of its {all}");
            if let Some(withheld) = withheld {
                let _ = write!(text, ": {}", withheld.reason);
            }
            text
        }
        Fact::NodeLost { reason } => format!("node {node} was lost: {reason}"),
        Fact::NodeFaulty { reason } => format!("node {node} has a fault: {reason}"),
        Fact::NodeDrains { reason } => format!("node {node} is draining: {reason}"),
        Fact::UserAdded { user, role } => format!("user {user} was added as {role}"),
        Fact::UserRevoked { user } => format!("user {user} was revoked"),
        Fact::JoinTokenCreated { role } => format!("a join token for {role}s was created"),
        Fact::JoinTokensRevoked => "all join tokens were revoked".to_owned(),
        Fact::AuthorityRotated => {
            "the certificate authority was rotated, and all join tokens were revoked".to_owned()
        }
        Fact::NodeRevoked => format!("node {node} was revoked, and so were all join tokens"),
        Fact::NodeReturned => format!("node {node} accepts workers again"),
        Fact::NodeRemoved => format!("node {node} was removed from the cluster"),
        Fact::LeaderElected { coordinator, term } => {
            format!("coordinator {coordinator} was elected leader in term {term}")
        }
        Fact::CoordinatorChanged {
            coordinator,
            address,
            build,
        } => format!("coordinator {coordinator} is at {address}, build {build}"),
        Fact::CoordinatorRemoved { coordinator } => {
            format!("coordinator {coordinator} was removed from the cluster")
        }
        Fact::ClusterRecovered { first_job } => format!(
            "the cluster was recovered; all workers will restart, and job numbers continue at {first_job}"
        ),
        Fact::VersionChanged { version } => format!("cluster version {version} is in use now"),
    }
}

/// "4 workers", or "4 workers and 1 spare".
pub(crate) fn format_size(workers: u32, spares: u32) -> String {
    let workers = pluralize(workers, "worker");
    match spares {
        0 => workers,
        _ => format!("{workers} and {}", pluralize(spares, "spare")),
    }
}

/// Formats an evaluation's results. An event doesn't record which split they are from. Events of
/// older cluster versions have no metrics, only (correct, total) `counts`.
fn format_results(metrics: &[(String, u64)], counts: Option<(u64, u64)>) -> Option<String> {
    if metrics.is_empty() {
        let (correct, samples) = counts?;
        let percent = 100.0 * correct as f64 / samples.max(1) as f64;
        // Cluster version 3 stores this text, so the space before the percent sign must stay.
        return Some(format!("test accuracy {percent:.2} %"));
    }
    let values = metrics
        .iter()
        .map(|(name, bits)| (name.as_str(), f64::from_bits(*bits)));
    let text = format_metrics(values.filter(|(name, value)| is_measured(name, *value)));
    (!text.is_empty()).then_some(text)
}
