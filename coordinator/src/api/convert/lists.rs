//! Protobuf conversions for job and node lists, submitted specs and ledgers. A ledger is the record
//! of what each generation (set of workers) and epoch contributed to a job, which `convoy audit`
//! checks.

use convoy_access::gate::Principal;
use convoy_common::metrics::ACCURACY;
use convoy_proto::v1;
use convoy_state_machine::history::JobLedger;
use convoy_state_machine::view::{JobSummary, SlotUse};
use convoy_wire as common_wire;

use super::load;
use super::outgoing::{job_state, recovery_point, times};
use crate::api::callers;
use crate::leader::{JobFilter, JobQuery, ListedNode, Page, SubmittedSpec};

pub(in crate::api) fn jobs(page: Page<JobSummary>) -> v1::ListJobsReply {
    v1::ListJobsReply {
        jobs: page.items.into_iter().map(job_summary).collect(),
        more: page.more,
    }
}

pub(in crate::api) fn job_query(request: &v1::ListJobsRequest) -> JobQuery {
    JobQuery {
        filter: match request.open_only {
            true => JobFilter::Open,
            false => JobFilter::All,
        },
        after: Some(request.after_number),
        limit: None,
        newest_first: false,
    }
}

pub(in crate::api) fn nodes(page: Page<ListedNode>) -> v1::ListNodesReply {
    v1::ListNodesReply {
        nodes: page.items.into_iter().map(node).collect(),
        more: page.more,
    }
}

pub(in crate::api) fn submitted_spec(caller: &Principal, spec: &SubmittedSpec) -> v1::JobSpecReply {
    let masked = callers::mask_secrets(caller, spec.owner.as_ref(), &spec.json);
    v1::JobSpecReply {
        is_masked: masked.is_some(),
        spec_json: masked.unwrap_or_else(|| spec.json.to_string()),
        workers: spec.workers,
        request: Some(common_wire::scheduling::request(&spec.request)),
    }
}

pub(in crate::api) fn ledger(ledger: JobLedger) -> v1::LedgerReply {
    v1::LedgerReply {
        state: job_state(ledger.state).into(),
        train_samples: ledger.samples,
        generations: ledger
            .generations
            .into_iter()
            .map(|generation| v1::LedgerGeneration {
                number: generation.number.0,
                parent: generation.parent.0,
                start_step: generation.start.0,
                restored: generation.restored,
                is_recovery: generation.is_recovery,
                reached_step: generation.reached.map(|reached| reached.0),
                nodes: generation.nodes,
            })
            .collect(),
        epochs: ledger
            .ends
            .into_iter()
            .map(|end| common_wire::epoch(end.step, &end.sums))
            .collect(),
        reached_step: ledger.reached.0,
        skipped_steps: ledger.skipped_steps.iter().map(|step| step.0).collect(),
        skipped: ledger.skipped,
        skipped_samples: ledger
            .skipped_samples
            .map(common_wire::metrics::skipped_samples),
        spec_json: ledger.spec_json.to_string(),
        forgotten_epochs: ledger.forgotten_epochs,
        comparable_until_step: ledger.comparable_until.map(|step| step.0),
        not_finite_steps: super::numerics::not_finite_steps(&ledger.job, &ledger.not_finite_steps),
        numerics: ledger.numerics.map(|class| v1::NumericsClass {
            on_gpu: Some(class.is_on_gpu()),
            declared: class.declared,
            canary_digest: class.canary.0,
            script: class.script.map(|script| v1::ScriptFingerprint {
                versions: script.versions,
                kernels: script.kernels,
                cpu_model: script.cpu_model,
                ..Default::default()
            }),
        }),
        dataset: ledger.dataset.map(|dataset| v1::DatasetFingerprint {
            train_samples: dataset.train_samples,
            test_samples: dataset.test_samples,
            index_hash: dataset.index_hash.0,
        }),
    }
}

fn job_summary(job: JobSummary) -> v1::JobSummary {
    let latest_evaluation = job.evaluation.as_ref();
    // A job that has a best evaluation also has a latest one.
    let latest_and_best = job.evaluation.iter().chain(&job.best_evaluation);
    let mut evaluations = super::outgoing::evaluations(latest_and_best, &job.spec_json).into_iter();
    v1::JobSummary {
        job_id: job.id.to_string(),
        number: job.number,
        name: job.name,
        owner: super::accounts::user(job.owner.as_ref()),
        state: job_state(job.phase).into(),
        reason: job.reason,
        reason_code: job.reason_code.to_string(),
        warnings: job.warnings,
        has_lost_checkpoints: job.has_lost_checkpoints,
        workers_wanted: job.max_workers,
        scheduling: Some(super::scheduling::scheduling(&job.scheduling)),
        capacity: job.capacity.map(super::scheduling::capacity),
        workers_live: job.live,
        workers_training: Some(job.training),
        generation: job.generation.0,
        step: job.step.map(|step| step.0),
        steps: job.steps,
        samples: job.samples,
        recovery_point: job.recovery_point.map(recovery_point),
        epoch: job.epoch.map(|epoch| epoch.0),
        epochs: job.epochs,
        images_per_second: job.images_per_second,
        times: Some(times(job.times)),
        loss: job.loss,
        test_accuracy: latest_evaluation
            .and_then(|evaluation| evaluation.all_metrics().get(ACCURACY)),
        evaluation: evaluations.next(),
        best_evaluation: evaluations.next(),
        staging: job.staging.as_ref().map(convoy_wire::inputs::staging),
    }
}

pub(in crate::api) fn node(listed: ListedNode) -> v1::NodeView {
    let node = listed.view;
    v1::NodeView {
        node_id: node.id.to_string(),
        lost: node.lost,
        is_revoked: node.is_revoked,
        slow_for_jobs: node.slow_for_jobs.iter().map(ToString::to_string).collect(),
        slots: node.slots,
        used: node.used.iter().map(slot_use).collect(),
        advertised_host: node.advertised_host,
        labels: node.labels,
        build: node.build,
        copies_address: node.copies_address,
        protocol_version: node.protocol_version,
        worker_memory_bytes: node.worker_memory_bytes,
        drains: node.drain_reason,
        withheld: node.withheld.map(|withheld| v1::Withheld {
            slots: withheld.slots,
            reason: withheld.reason,
        }),
        load: listed.load.as_ref().and_then(load::decode),
        silent_ms: listed.silent_ms,
        is_drained: node.is_drained,
        warnings: listed.warnings,
        drain_waits_for: listed.drain_waits_for,
        would_lose: listed.would_lose,
        takes_uploads: listed.accepts_uploads,
    }
}

fn slot_use(used: &SlotUse) -> v1::SlotUse {
    v1::SlotUse {
        slot: used.slot.0,
        is_spare: used.is_spare,
        is_slow: used.is_slow,
        worker: Some(common_wire::worker_ref(&used.worker)),
    }
}
