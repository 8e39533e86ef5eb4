//! Protobuf conversions for the leader's orders and the agents' reports about job inputs (network,
//! starting weights and data). `x` converts to protobuf, and `parse_x` converts back.
//!
//! A *pin* fixes one input of a job to a content hash. To *stage* an input is to make it available
//! on a node, and to *repair* it is to copy it to another node.

use std::time::Duration;

use convoy_common::ids::NodeId;
use convoy_common::inputs::{
    CopiedJobFiles, CopyCost, Digest, InputKind, InputOrders, InputReport, InputSource,
    JobFilesOrder, JobInputOrder, JobStaging, Pins, Repair, RepairSubject, StagingStatus,
    StagingView,
};
use convoy_common::limits::{MAX_REPORTED_INPUTS, MAX_SLOTS};
use convoy_proto::v1;

use crate::owner::{job_owner, parse_job_owner};
use crate::{MalformedMessage, parse_job_id};

/// Limit for status and failure messages; enough to name a few files.
const MAX_TEXT_BYTES: usize = 1_000;

#[must_use]
pub fn kind(kind: InputKind) -> i32 {
    let kind = match kind {
        InputKind::Network => v1::InputKind::Network,
        InputKind::Weights => v1::InputKind::Weights,
        InputKind::Data => v1::InputKind::Data,
    };
    kind.into()
}

/// `None` for an unknown kind.
#[must_use]
pub fn parse_kind(number: i32) -> Option<InputKind> {
    InputKind::ALL
        .into_iter()
        .find(|candidate| kind(*candidate) == number)
}

/// # Errors
/// If the length is wrong.
pub fn parse_digest(bytes: &[u8]) -> Result<Digest, MalformedMessage> {
    bytes.try_into().map_err(malformed)
}

#[must_use]
pub fn sources(sources: &[InputSource]) -> Vec<v1::InputSource> {
    let source = |source: &InputSource| v1::InputSource {
        node_id: source.node.to_string(),
        address: source.address.clone(),
    };
    sources.iter().map(source).collect()
}

/// # Errors
/// If a node id is invalid.
pub fn parse_sources(sources: Vec<v1::InputSource>) -> Result<Vec<InputSource>, MalformedMessage> {
    let source = |v1::InputSource { node_id, address }| {
        let node = NodeId::try_from(node_id).map_err(malformed)?;
        Ok(InputSource { node, address })
    };
    sources.into_iter().map(source).collect()
}

#[must_use]
pub fn orders(orders: &InputOrders) -> v1::InputOrders {
    let jobs = orders.jobs.iter().map(|(job, order)| v1::JobInputOrder {
        job_id: job.to_string(),
        pins: pins(&order.pins),
        unpinned: order.unpinned.iter().copied().map(kind).collect(),
        is_pinner: order.is_pinner,
        sources: sources(&order.sources),
        all_nodes_reported: order.all_nodes_reported,
        index_peers: sources(&order.index_peers),
        has_trained: order.has_trained,
        continued_training_unix_ms: order.continued_training_unix_ms,
    });
    let repair = orders.repair.as_ref();
    v1::InputOrders {
        jobs: jobs.collect(),
        pinned: orders.pinned.iter().map(|id| id.0.to_vec()).collect(),
        repair: repair.map(|repair| subject(&repair.subject)),
        repair_sources: repair.map_or_else(Vec::new, |repair| sources(&repair.sources)),
        job_files: repair
            .and_then(|repair| repair.job_files.as_deref())
            .map(job_files_order),
    }
}

fn job_files_order(order: &JobFilesOrder) -> Box<v1::JobFilesOrder> {
    Box::new(v1::JobFilesOrder {
        id: order.id,
        spec_json: order.spec_json.to_string(),
        owner: Some(job_owner(order.owner)),
        is_confined: order.is_confined,
        allows_omissions: order.allows_omissions,
    })
}

fn parse_job_files_order(order: v1::JobFilesOrder) -> Option<Box<JobFilesOrder>> {
    Some(Box::new(JobFilesOrder {
        id: order.id,
        spec_json: order.spec_json.into(),
        owner: parse_job_owner(order.owner).ok()?,
        is_confined: order.is_confined,
        allows_omissions: order.allows_omissions,
    }))
}

/// # Errors
/// If an id is malformed.
pub fn parse_orders(orders: v1::InputOrders) -> Result<InputOrders, MalformedMessage> {
    let jobs = orders.jobs.into_iter().map(|job| {
        let order = JobInputOrder {
            pins: parse_pins(&job.pins)?,
            unpinned: job.unpinned.into_iter().filter_map(parse_kind).collect(),
            is_pinner: job.is_pinner,
            sources: parse_sources(job.sources)?.into(),
            all_nodes_reported: job.all_nodes_reported,
            index_peers: parse_sources(job.index_peers)?,
            has_trained: job.has_trained,
            continued_training_unix_ms: job.continued_training_unix_ms,
        };
        Ok((parse_job_id(&job.job_id)?, order))
    });
    let sources = parse_sources(orders.repair_sources)?;
    let subject = orders.repair.map(parse_subject).transpose()?;
    let job_files = orders
        .job_files
        .and_then(|order| parse_job_files_order(*order));
    let pinned = orders.pinned.iter().map(|id| parse_digest(id));
    Ok(InputOrders {
        jobs: jobs.collect::<Result<_, MalformedMessage>>()?,
        pinned: pinned.collect::<Result<_, _>>()?,
        repair: subject.map(|subject| Repair {
            subject,
            sources,
            job_files,
        }),
    })
}

#[must_use]
pub fn report(report: &InputReport) -> v1::InputReport {
    let staging = report.staging.iter().map(|(job, staging)| v1::JobStaging {
        job_id: job.to_string(),
        status: staging.status.as_ref().map(status),
        moves: staging.progress_counter,
        proposed: pins(&staging.proposed),
    });
    let failed = report.failed.as_ref();
    v1::InputReport {
        held: report.held.iter().map(|id| id.0.to_vec()).collect(),
        staging: staging.collect(),
        failed: failed.map(|(failed, _)| subject(failed)),
        failure: failed.map_or_else(String::new, |(_, reason)| truncate(reason.clone())),
        copied: report.copied.as_ref().map(|copied| {
            Box::new(v1::CopiedJobFiles {
                order_id: copied.order_id,
                has_files: copied.has_files,
                output_folder: copied.output_folder.clone(),
            })
        }),
        copy_cost: report.copy_cost.as_ref().map(|cost| {
            Box::new(v1::CopyCost {
                order_id: cost.order_id,
                bytes: cost.bytes,
            })
        }),
    }
}

fn status(status: &StagingStatus) -> v1::StagingStatus {
    let ms = |remaining: Duration| u64::try_from(remaining.as_millis()).unwrap_or(u64::MAX);
    v1::StagingStatus {
        stage: truncate(status.stage.clone()),
        done_bytes: status.done_bytes,
        total_bytes: status.total_bytes,
        left_ms: status.time_left.map(ms),
        source_node_id: status.source.as_ref().map(ToString::to_string),
    }
}

fn parse_status(wire: v1::StagingStatus) -> StagingStatus {
    StagingStatus {
        stage: truncate(wire.stage),
        done_bytes: wire.done_bytes,
        total_bytes: wire.total_bytes,
        time_left: wire.left_ms.map(Duration::from_millis),
        source: wire.source_node_id.and_then(|id| id.try_into().ok()),
    }
}

#[must_use]
pub fn staging(view: &StagingView) -> v1::StagingView {
    v1::StagingView {
        node_id: view.node.to_string(),
        nodes: view.nodes,
        status: Some(status(&view.status)),
    }
}

/// Parses a report, truncating lists and texts that exceed their limits.
///
/// # Errors
/// If an id is malformed.
pub fn parse_report(report: v1::InputReport) -> Result<InputReport, MalformedMessage> {
    // At most one job per slot, plus one whose input is being repaired.
    let jobs = report.staging.into_iter().take(MAX_SLOTS as usize + 1);
    let jobs = jobs.map(|job| {
        let staging = JobStaging {
            status: job.status.map(parse_status),
            progress_counter: job.moves,
            proposed: parse_pins(&job.proposed)?,
        };
        Ok((parse_job_id(&job.job_id)?, staging))
    });
    let held = report.held.iter().take(MAX_REPORTED_INPUTS);
    let failed = report.failed.map(parse_subject).transpose()?;
    Ok(InputReport {
        held: held.map(|id| parse_digest(id)).collect::<Result<_, _>>()?,
        staging: jobs.collect::<Result<_, MalformedMessage>>()?,
        failed: failed.map(|subject| (subject, truncate(report.failure))),
        copied: report.copied.map(|copied| {
            Box::new(CopiedJobFiles {
                order_id: copied.order_id,
                has_files: copied.has_files,
                output_folder: copied.output_folder.map(truncate),
            })
        }),
        copy_cost: report.copy_cost.map(|cost| {
            Box::new(CopyCost {
                order_id: cost.order_id,
                bytes: cost.bytes,
            })
        }),
    })
}

#[must_use]
pub fn pins(pins: &Pins) -> Vec<v1::Pin> {
    let pin = |(input_kind, id): (&InputKind, &Digest)| v1::Pin {
        kind: kind(*input_kind),
        id: id.0.to_vec(),
    };
    pins.iter().map(pin).collect()
}

/// # Errors
/// If a kind is unknown, or an id is not a digest.
pub fn parse_pins(pins: &[v1::Pin]) -> Result<Pins, MalformedMessage> {
    let parse = |pin: &v1::Pin| {
        let kind = parse_kind(pin.kind).ok_or_else(|| MalformedMessage::missing("input kind"))?;
        Ok((kind, parse_digest(&pin.id)?))
    };
    pins.iter().map(parse).collect()
}

fn subject(subject: &RepairSubject) -> v1::RepairSubject {
    match subject {
        RepairSubject::Input(id) => v1::RepairSubject {
            id: id.0.to_vec(),
            ..Default::default()
        },
        RepairSubject::JobFiles { job, node } => v1::RepairSubject {
            job_id: job.to_string(),
            files_of_node_id: node.to_string(),
            ..Default::default()
        },
    }
}

/// The subject is an input unless the message names a node.
fn parse_subject(subject: v1::RepairSubject) -> Result<RepairSubject, MalformedMessage> {
    if !subject.files_of_node_id.is_empty() {
        return Ok(RepairSubject::JobFiles {
            job: parse_job_id(&subject.job_id)?,
            node: NodeId::try_from(subject.files_of_node_id).map_err(malformed)?,
        });
    }
    parse_digest(&subject.id).map(RepairSubject::Input)
}

fn truncate(mut text: String) -> String {
    text.truncate(text.floor_char_boundary(MAX_TEXT_BYTES));
    text
}

fn malformed(error: impl ToString) -> MalformedMessage {
    MalformedMessage::new(error.to_string())
}
