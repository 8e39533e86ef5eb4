//! Between the wire and the coordinator's own words.

mod accounts;
mod chaos;
mod copies;
mod events;
mod exits;
mod incoming;
mod inputs;
mod lists;
mod load;
mod logs;
mod numerics;
mod outgoing;
mod recovery;
mod scheduling;
mod slices;
mod switch;

pub(super) use accounts::{account_change, revocations, users};
pub(super) use chaos::{coordinator_fault, node_fault};
pub(super) use events::{curve, events, events_wanted};
pub(super) use incoming::{
    agent_hello, agent_report, job_id, node_id, note, submission, worker_hello, worker_report,
};
pub(super) use lists::{jobs, jobs_wanted, ledger, node, nodes, submitted_spec};
pub(super) use logs::{parse_wanted as log_wanted, part as log_part};
pub(super) use outgoing::{agent_directive, job_state, job_view, status, worker_directive};
pub(super) use scheduling::{job_change, usage};
pub(super) use slices::parse_wanted as slice_wanted;
