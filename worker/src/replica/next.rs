//! The group that is to follow the running one, until the switch.
//!
//! Three threads meet here. One of its own builds the ring, while the replica's trains and can't take commands; the session says when the
//! generation is committed; and the replica's asks at every step whether one is held, and takes the group at the switch.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use convoy_collective::{
    AbortHandle, Collective, CollectiveError, DeviceGroup, RingListener, TcpRing, WorkerGpus,
};
use convoy_common::ids::{Attempt, Generation, Rank};
use convoy_membership::{Input, Member, NextGroup, Successor};

use super::Checkpoint;
use super::folders::Folders;
use super::greeting::{GroupVersion, greet};
use super::group::Joined;
use super::ring::ring;
use super::stopwatch::unix_ms;

/// The next group as this worker is told of it.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    pub(crate) attempt: Attempt,
    pub(crate) next: NextGroup,
    /// Index of the own entry in its members; none if this worker is to leave.
    pub(crate) own: Option<usize>,
}

/// What there is for the switch.
pub(super) struct Prepared {
    pub(super) attempt: Attempt,
    /// 0 until it is committed.
    pub(super) generation: Generation,
    pub(super) part: Part,
}

impl Prepared {
    pub(super) fn successor(&self) -> Successor {
        match self.part {
            Part::Goes(_) | Part::Leaves => Successor::Group,
            Part::Last => Successor::NoGroup,
        }
    }
}

/// What becomes of this worker.
pub(super) enum Part {
    /// It goes on in a group that stands.
    Goes(Box<Seat>),
    /// It leaves, and others go on.
    Leaves,
    /// Nobody goes on: a checkpoint is left behind.
    Last,
}

/// A place in a group whose members do not hold the same state yet.
pub(super) struct Seat {
    pub(super) joined: Joined,
    pub(super) source: Rank,
    pub(super) receivers: Vec<Rank>,
}

/// Where it is built and kept.
pub(super) struct Next {
    /// Also for the running group. It serves one ring that is being built, and whoever builds it has the lock.
    door: Mutex<RingListener>,
    /// What is known about the folders for checkpoints of the members.
    folders: Mutex<Folders>,
    /// The generation that is held; 0 for none. Asked at every step, without the lock.
    held: AtomicU64,
    prepared: Mutex<Option<Prepared>>,
    /// None for a worker on CPUs.
    gpus: Option<Arc<WorkerGpus>>,
}

impl Next {
    pub(super) fn new(
        listener: RingListener,
        folders: Folders,
        gpus: Option<Arc<WorkerGpus>>,
    ) -> Self {
        Self {
            gpus,
            door: Mutex::new(listener),
            folders: Mutex::new(folders),
            held: AtomicU64::new(0),
            prepared: Mutex::new(None),
        }
    }

    /// Builds the group and keeps it. Returns what membership has to know.
    pub(super) fn build(&self, plan: Plan, abort: &AbortHandle) -> Input<Checkpoint> {
        let attempt = plan.attempt;
        let kept = self.prepare(plan, abort);
        let kept = kept.and_then(|prepared| self.keep(prepared, abort));
        match kept {
            Ok(()) => Input::NextBuilt { attempt },
            Err(error) => Input::NextFailed {
                attempt,
                reason: error.to_string(),
                unreachable: error.unreachable(),
            },
        }
    }

    fn prepare(&self, plan: Plan, abort: &AbortHandle) -> Result<Prepared, CollectiveError> {
        let Plan { attempt, next, own } = plan;
        let part = match own {
            Some(own) => Part::Goes(Box::new(Seat {
                joined: self.build_ring(attempt, &next.members, own, abort)?,
                source: next.source,
                receivers: next.receivers,
            })),
            None if next.members.is_empty() => Part::Last,
            None => Part::Leaves,
        };
        Ok(Prepared {
            attempt,
            generation: Generation::default(),
            part,
        })
    }

    /// Has the group of these members stand, of whom this is number `own`: the running one, or the next.
    pub(super) fn build_ring(
        &self,
        attempt: Attempt,
        members: &[Member],
        own: usize,
        abort: &AbortHandle,
    ) -> Result<Joined, CollectiveError> {
        let ring = ring(&self.door, attempt, members, own, abort)?;
        let mut folders = self.folders.lock().unwrap_or_else(PoisonError::into_inner);
        let found = folders.find_out(&ring, attempt)?;
        drop(folders);
        let (met_unix_ms, version) = greet(&ring, unix_ms())?;
        let ring = self.with_devices(ring, version < GroupVersion::NCCL_STEPS);
        Ok(Joined {
            attempt,
            own: members[own].clone(),
            members: members.to_vec(),
            abort: abort.clone(),
            ring,
            folders: found,
            met_unix_ms,
            version,
        })
    }

    /// A group that only adds up, and holds no state.
    pub(super) fn collective(
        &self,
        attempt: Attempt,
        members: &[Member],
        own: usize,
        abort: &AbortHandle,
    ) -> Result<Arc<dyn Collective>, CollectiveError> {
        // Its members exchange no versions.
        Ok(self.with_devices(ring(&self.door, attempt, members, own, abort)?, true))
    }

    fn with_devices(&self, ring: TcpRing, has_older_members: bool) -> Arc<dyn Collective> {
        match &self.gpus {
            Some(gpus) => Arc::new(
                DeviceGroup::new(ring, Arc::clone(gpus)).with_older_members(has_older_members),
            ),
            None => Arc::new(ring),
        }
    }

    /// Whoever does not want it any more has aborted it first, and clears this place then: so nothing is left here for good.
    fn keep(&self, prepared: Prepared, abort: &AbortHandle) -> Result<(), CollectiveError> {
        let mut place = self.lock();
        if let Some(error) = abort.error() {
            return Err(error);
        }
        let before = place.replace(prepared);
        drop(place);
        // Its ring ends here, not under the lock.
        drop(before);
        Ok(())
    }

    /// The group of this attempt is committed.
    pub(super) fn hold(&self, attempt: Attempt, generation: Generation) {
        let mut place = self.lock();
        if let Some(prepared) = place.as_mut().filter(|known| known.attempt == attempt) {
            prepared.generation = generation;
            self.held.store(generation.0, Ordering::Relaxed);
        }
    }

    /// The generation that is held; 0 for none.
    pub(super) fn held(&self) -> Generation {
        Generation(self.held.load(Ordering::Relaxed))
    }

    /// Takes whatever there is.
    pub(super) fn take(&self) -> Option<Prepared> {
        let mut place = self.lock();
        self.held.store(0, Ordering::Relaxed);
        place.take()
    }

    fn lock(&self) -> MutexGuard<'_, Option<Prepared>> {
        self.prepared.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::ids::JobId;

    use super::*;

    const ATTEMPT: Attempt = Attempt {
        term: 1,
        counter: 3,
    };

    fn leaving() -> Plan {
        let next = NextGroup {
            parent: Generation(1),
            members: Vec::new(),
            source: Rank(0),
            receivers: Vec::new(),
        };
        Plan {
            attempt: ATTEMPT,
            next,
            own: None,
        }
    }

    fn next() -> Next {
        let listener = RingListener::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let job = JobId::try_from("job-1".to_owned()).unwrap();
        Next::new(listener, Folders::new("checkpoints".into(), job), None)
    }

    #[test]
    fn what_is_prepared_is_held_once_it_is_committed_and_taken_once() {
        let next = next();
        let built = next.build(leaving(), &AbortHandle::new());
        assert_eq!(built, Input::NextBuilt { attempt: ATTEMPT });
        assert_eq!(next.held(), Generation(0));
        next.hold(Attempt::default(), Generation(5));
        assert_eq!(next.held(), Generation(0), "that was another attempt");
        next.hold(ATTEMPT, Generation(5));
        assert_eq!(next.held(), Generation(5));
        let taken = next.take().unwrap();
        assert_eq!(taken.generation, Generation(5));
        assert!(matches!(taken.part, Part::Last));
        assert_eq!(next.held(), Generation(0));
        assert!(next.take().is_none());
    }

    #[test]
    fn what_nobody_wants_any_more_is_not_kept() {
        let (next, abort) = (next(), AbortHandle::new());
        abort.abort("attempt 1.4 begins");
        let built = next.build(leaving(), &abort);
        assert!(matches!(built, Input::NextFailed { .. }), "{built:?}");
        assert!(next.take().is_none());
    }
}
