//! Turns periodic status samples of a chaos run into time spans of what each worker, node and
//! coordinator was doing. Does no I/O.

use std::collections::BTreeMap;

use convoy_common::worker_stage::WorkerStage;
use convoy_proto::v1;
use serde::Serialize;

use super::targeting::Subject;
use crate::timeline::UnixMicros;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Activity {
    /// A worker trains in this generation.
    Trains(u64),
    /// A worker is preparing to join.
    Joins,
    /// A node's agent is alive.
    Alive,
    /// A node is draining.
    Drains,
    /// A coordinator leads.
    Leads,
    /// A coordinator is an active follower.
    Follows,
}

/// A period with one activity.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Span {
    pub(super) from: UnixMicros,
    /// `None` while the span is open.
    pub(super) to: Option<UnixMicros>,
    #[serde(rename = "doing")]
    pub(super) activity: Activity,
}

/// A span opens when an activity is first observed, and closes when it changes.
#[derive(Clone, Debug, Default)]
pub(super) struct Spans(BTreeMap<Subject, Vec<Span>>);

impl Spans {
    /// Each subject's spans are in time order.
    pub(super) fn by_subject(&self) -> &BTreeMap<Subject, Vec<Span>> {
        &self.0
    }

    /// Records the activity of the job's workers.
    pub(super) fn observe_job(&mut self, at: UnixMicros, view: &v1::JobView) {
        let activity = |worker: &v1::WorkerView| match WorkerStage::parse(&worker.state)? {
            _ if worker.gone.is_some() => None,
            WorkerStage::Training | WorkerStage::Spare => Some(Activity::Trains(view.generation)),
            WorkerStage::Started | WorkerStage::Attached | WorkerStage::Ready => {
                Some(Activity::Joins)
            }
            WorkerStage::Assigned | WorkerStage::Exited => None,
        };
        let workers = view.workers.iter();
        let observed = workers.map(|worker| (Subject::Worker(worker.worker_id), activity(worker)));
        self.observe(at, observed, |subject| {
            matches!(subject, Subject::Worker(_))
        });
    }

    /// Records the activity of nodes and coordinators.
    pub(super) fn observe_cluster(
        &mut self,
        at: UnixMicros,
        nodes: &[v1::NodeView],
        coordinators: &v1::StatusReply,
    ) {
        let observed = nodes.iter().map(|node| {
            let activity = match (&node.lost, &node.drains) {
                (Some(_), _) => None,
                (None, Some(_)) => Some(Activity::Drains),
                (None, None) => Some(Activity::Alive),
            };
            (Subject::Node(node.node_id.clone()), activity)
        });
        self.observe(at, observed, |subject| matches!(subject, Subject::Node(_)));
        let observed = coordinators.members.iter().map(|member| {
            let progress = member.progress.as_ref();
            let is_active = progress.is_some_and(|progress| progress.is_active);
            let activity = match coordinators.leader == Some(member.id) {
                true => Some(Activity::Leads),
                false => is_active.then_some(Activity::Follows),
            };
            (Subject::Coordinator(member.id), activity)
        });
        self.observe(at, observed, |subject| {
            matches!(subject, Subject::Coordinator(_))
        });
    }

    pub(super) fn close_all(&mut self, at: UnixMicros) {
        self.observe(at, std::iter::empty(), |_| true);
    }

    /// Closes and opens spans wherever the activity has changed; `None` means inactive. Subjects
    /// that match `is_of_kind` but are missing from `observed` count as inactive.
    fn observe(
        &mut self,
        at: UnixMicros,
        observed: impl Iterator<Item = (Subject, Option<Activity>)>,
        is_of_kind: impl Fn(&Subject) -> bool,
    ) {
        // If a worker has several incarnations, the active one wins.
        let mut activity: BTreeMap<Subject, Option<Activity>> = BTreeMap::new();
        for (subject, current) in observed {
            let entry = activity.entry(subject).or_default();
            *entry = current.or(*entry);
        }
        for subject in self.0.keys().filter(|subject| is_of_kind(subject)) {
            activity.entry(subject.clone()).or_default();
        }
        for (subject, current) in activity {
            let spans = self.0.entry(subject).or_default();
            let open = spans.last_mut().filter(|last| last.to.is_none());
            if open.as_ref().map(|open| open.activity) == current {
                continue;
            }
            if let Some(open) = open {
                open.to = Some(at);
            }
            if let Some(activity) = current {
                spans.push(Span {
                    from: at,
                    to: None,
                    activity,
                });
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn view(generation: u64, workers: &[(u32, &str)]) -> v1::JobView {
        let workers = workers.iter().map(|(worker_id, state)| v1::WorkerView {
            worker_id: *worker_id,
            state: (*state).to_owned(),
            ..Default::default()
        });
        v1::JobView {
            generation,
            workers: workers.collect(),
            ..Default::default()
        }
    }

    #[test]
    fn spans_open_and_close_when_the_activity_changes() {
        let mut spans = Spans::default();
        let at = UnixMicros;
        spans.observe_job(at(1), &view(1, &[(0, "training"), (1, "training")]));
        spans.observe_job(at(2), &view(1, &[(0, "training"), (1, "training")]));
        spans.observe_job(at(3), &view(2, &[(0, "training"), (1, "started")]));
        spans.observe_job(at(4), &view(2, &[(0, "training")]));
        spans.close_all(at(9));
        let worker_spans = |worker| {
            let spans = spans.by_subject()[&Subject::Worker(worker)].iter();
            let spans = spans.map(|span| (span.from.0, span.to.unwrap().0, span.activity));
            spans.collect::<Vec<_>>()
        };
        assert_eq!(
            worker_spans(0),
            [(1, 3, Activity::Trains(1)), (3, 9, Activity::Trains(2))]
        );
        assert_eq!(
            worker_spans(1),
            [(1, 3, Activity::Trains(1)), (3, 4, Activity::Joins)]
        );
    }

    #[test]
    fn inactive_former_leader_leaves_a_gap() {
        let member = |id, is_active| v1::CoordinatorMember {
            id,
            progress: Some(v1::MemberProgress {
                is_active,
                ..Default::default()
            }),
            ..Default::default()
        };
        let status = |leader, active: [bool; 2]| v1::StatusReply {
            leader: Some(leader),
            members: vec![member(1, active[0]), member(2, active[1])],
            ..Default::default()
        };
        let mut spans = Spans::default();
        spans.observe_cluster(UnixMicros(1), &[], &status(1, [true, true]));
        spans.observe_cluster(UnixMicros(2), &[], &status(2, [false, true]));
        spans.observe_cluster(UnixMicros(3), &[], &status(2, [true, true]));
        let first = &spans.by_subject()[&Subject::Coordinator(1)];
        let activity: Vec<_> = first
            .iter()
            .map(|span| (span.activity, span.to.is_some()))
            .collect();
        assert_eq!(
            activity,
            [(Activity::Leads, true), (Activity::Follows, false)]
        );
    }
}
