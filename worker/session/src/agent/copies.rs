//! Remembers the checkpoints that a node's agent has recently copied, so that it can report them
//! again after it reconnects to a coordinator.

use std::collections::VecDeque;

use convoy_proto::v1;
use convoy_proto::v1::agent_report::Report;
use convoy_proto::v1::copied::Outcome;

/// How many copies are remembered; more than an agent makes between two session heartbeats.
const MAX_COPIES: usize = 16;

/// The agent's latest copies, which it reports to each new leader. The leader that requested a copy
/// may fail before recording it, and the copy would then never be deleted.
#[derive(Debug, Default)]
pub struct RecentCopies(VecDeque<v1::Copied>);

impl RecentCopies {
    /// Records an outgoing report if it is about a copy. Only successful copies are remembered: a
    /// failure or a deletion just removes the earlier report about that checkpoint.
    pub fn record(&mut self, report: &Report) {
        let Report::Copied(copied) = report else {
            return;
        };
        let Self(copies) = self;
        copies.retain(|existing| existing.which != copied.which);
        if let Some(Outcome::Folder(_)) = copied.outcome {
            copies.push_back(copied.clone());
        }
        if copies.len() > MAX_COPIES {
            copies.pop_front();
        }
    }

    /// The reports to send at the start of a new session.
    #[must_use]
    pub fn to_resend(&self) -> Vec<Report> {
        self.0.iter().cloned().map(Report::Copied).collect()
    }
}
