//! Events and curves, for whoever looks at a cluster.
//!
//! Every coordinator has the same events under the same numbers, and tells when there are new ones: who waits for them waits beside
//! this loop, not in it.

use convoy_common::ids::{JobId, NodeId};
use convoy_state_machine::curve::{Curve, CurvePoint};
use convoy_state_machine::event::Event;

use crate::command_log::Log;
use crate::leader::jobs::LiveJob;
use crate::leader::{Leader, Refused};

/// Events of one page: with the longest sentences, well below the limit of a message.
const PAGE_EVENTS: usize = 1_000;

/// Which events somebody wants.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EventsWanted {
    /// Only those with a larger number.
    pub(crate) after: u64,
    /// Only those of this job.
    pub(crate) job: Option<JobId>,
    /// Only those of this node.
    pub(crate) node: Option<NodeId>,
    /// Only those of these kinds, in their words; none for all.
    pub(crate) kinds: Vec<String>,
    /// So many at most.
    pub(crate) most: usize,
    /// The newest, if there are more; else the oldest.
    pub(crate) newest: bool,
}

/// Some events, oldest first.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct EventPage {
    pub(crate) events: Vec<(u64, Event)>,
    /// The newest event that was looked at.
    pub(crate) next: u64,
    /// Whether others follow.
    pub(crate) more: bool,
    /// The oldest event that is kept.
    pub(crate) oldest: u64,
}

impl<L: Log> Leader<L> {
    pub(in crate::leader) fn announce_events(&self) {
        let newest = self.cluster.events().newest();
        self.newest_event
            .send_if_modified(|known| std::mem::replace(known, newest) != newest);
    }

    pub(super) fn events(&self, wanted: &EventsWanted) -> EventPage {
        let log = self.cluster.events();
        let most = wanted.most.clamp(1, PAGE_EVENTS);
        let is_wanted = |(_, event): &(u64, &Event)| {
            let (job, node) = (wanted.job.as_ref(), wanted.node.as_ref());
            let mut kinds = wanted.kinds.iter();
            job.is_none_or(|job| event.subject.job.as_ref() == Some(job))
                && node.is_none_or(|node| event.subject.node.as_ref() == Some(node))
                && (wanted.kinds.is_empty() || kinds.any(|kind| kind == event.kind.as_ref()))
        };
        let owned = |(number, event): (u64, &Event)| (number, event.clone());
        let mut more = false;
        let events: Vec<_> = if wanted.newest {
            let newest = log.newest_first(wanted.after).filter(is_wanted);
            let mut newest: Vec<_> = newest.take(most).map(owned).collect();
            newest.reverse();
            newest
        } else {
            let mut oldest = log.after(wanted.after).filter(is_wanted);
            let page = oldest.by_ref().take(most).map(owned).collect();
            more = oldest.next().is_some();
            page
        };
        let last = events.last().map(|(number, _)| *number);
        EventPage {
            next: last
                .filter(|_| more)
                .unwrap_or(log.newest().max(wanted.after)),
            events,
            more,
            oldest: log.oldest(),
        }
    }

    /// By step; finer where this leader saw the job train.
    pub(super) fn curve(&self, id: JobId) -> Result<Vec<CurvePoint>, Refused> {
        let Some(job) = self.cluster.job(&id) else {
            return Err(Refused::NoSuchJob { job: id });
        };
        let unseen = Curve::default();
        let seen = self.jobs.get(&id).map_or(&unseen, LiveJob::curve);
        Ok(job.curve.continued_by(seen))
    }
}
