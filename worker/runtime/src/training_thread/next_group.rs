//! Builds worker groups, and holds the *next* group, which replaces the running one between two
//! steps.
//!
//! Three threads share this state. A background thread connects the next group's all-reduce ring
//! while the training thread is busy. The session thread *arms* the switch once the coordinator has
//! committed the new group as a *generation* (a numbered set of workers). The training thread
//! checks at every step whether a switch is armed, and takes the group when it switches.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use convoy_collective::{
    AbortHandle, Collective, CollectiveError, DeviceGroup, RingListener, TcpRing, WorkerGpus,
};
use convoy_common::ids::{Attempt, Generation, Rank};
use convoy_membership::{Input, MemberList, NextGroup, Successor};

use super::Checkpoint;
use super::exchange::{GroupExchange, Topic};
use super::folders::FolderDetector;
use super::group::JoinedGroup;
use super::ring::connect_ring;
use super::roles::Roles;
use super::stopwatch::unix_ms;

/// The coordinator's description of the next group.
#[derive(Clone, Debug)]
pub(crate) struct SwitchPlan {
    pub(crate) attempt: Attempt,
    pub(crate) next: NextGroup,
    /// This worker's index in `next.members.listed`, or `None` if it is to leave.
    pub(crate) own_index: Option<usize>,
}

/// A switch that is ready to happen.
pub(super) struct PreparedSwitch {
    pub(super) attempt: Attempt,
    /// The next group's generation; 0 until the coordinator has committed it.
    pub(super) generation: Generation,
    pub(super) role: SwitchRole,
}

impl PreparedSwitch {
    pub(super) fn successor(&self) -> Successor {
        match self.role {
            SwitchRole::Continue(_) | SwitchRole::Leave => Successor::Group,
            SwitchRole::LastGroup => Successor::NoGroup,
        }
    }
}

/// What this worker does at the switch.
pub(super) enum SwitchRole {
    /// It continues in the next group.
    Continue(Box<PendingGroup>),
    /// It leaves, and others continue.
    Leave,
    /// No group follows, so all members leave after writing a checkpoint.
    LastGroup,
}

/// A connected group whose members have not yet synchronized their state.
pub(super) struct PendingGroup {
    pub(super) group: JoinedGroup,
    pub(super) source: Rank,
    pub(super) receivers: Vec<Rank>,
}

pub(super) struct GroupBuilder {
    /// Used for all groups. Locked while a ring is being connected, since it serves one at a time.
    listener: Mutex<RingListener>,
    /// Detects whether members share a checkpoint folder.
    folders: Mutex<FolderDetector>,
    /// 0 if no switch is armed. Read at every step, without a lock.
    armed_generation: AtomicU64,
    prepared: Mutex<Option<PreparedSwitch>>,
    /// None for a worker on CPUs.
    gpus: Option<Arc<WorkerGpus>>,
}

impl GroupBuilder {
    pub(super) fn new(
        listener: RingListener,
        folder_detector: FolderDetector,
        gpus: Option<Arc<WorkerGpus>>,
    ) -> Self {
        Self {
            gpus,
            listener: Mutex::new(listener),
            folders: Mutex::new(folder_detector),
            armed_generation: AtomicU64::new(0),
            prepared: Mutex::new(None),
        }
    }

    /// Builds and stores the next group. Returns the result as a membership input.
    pub(super) fn build_next(&self, plan: SwitchPlan, abort: &AbortHandle) -> Input<Checkpoint> {
        let attempt = plan.attempt;
        let result = self.prepare(plan, abort);
        let result = result.and_then(|prepared| self.store(prepared, abort));
        match result {
            Ok(()) => Input::NextBuilt { attempt },
            Err(error) => Input::NextFailed {
                attempt,
                reason: error.to_string(),
                unreachable: error.unreachable(),
            },
        }
    }

    fn prepare(
        &self,
        plan: SwitchPlan,
        abort: &AbortHandle,
    ) -> Result<PreparedSwitch, CollectiveError> {
        let SwitchPlan {
            attempt,
            next,
            own_index,
        } = plan;
        let role = match own_index {
            Some(own_index) => {
                let group =
                    self.build_group(attempt, &next.members, own_index, &next.receivers, abort)?;
                SwitchRole::Continue(Box::new(PendingGroup {
                    source: next.source,
                    receivers: group.roles.receivers.clone(),
                    group,
                }))
            }
            None if next.members.world_size == 0 => SwitchRole::LastGroup,
            None => SwitchRole::Leave,
        };
        Ok(PreparedSwitch {
            attempt,
            generation: Generation::default(),
            role,
        })
    }

    /// Connects to `members` and gathers their roles. Used for both the current and the next group.
    pub(super) fn build_group(
        &self,
        attempt: Attempt,
        members: &MemberList,
        own_index: usize,
        listed_receivers: &[Rank],
        abort: &AbortHandle,
    ) -> Result<JoinedGroup, CollectiveError> {
        let ring = connect_ring(&self.listener, attempt, members, own_index, abort)?;
        let mut folder_detector = self.folders.lock().unwrap_or_else(PoisonError::into_inner);
        let layout = folder_detector.detect(&ring, attempt)?;
        drop(folder_detector);
        let clocks = GroupExchange::new(Topic::Clock, &ring).all_gather(unix_ms())?;
        let roles = Roles::gather(&ring, members, own_index, listed_receivers)?;
        Ok(JoinedGroup {
            attempt,
            own_member: members.listed[own_index].clone(),
            members: members.clone(),
            roles,
            abort: abort.clone(),
            ring: self.with_devices(ring),
            folders: layout,
            formed_unix_ms: clocks[0].unsigned_abs(),
        })
    }

    /// Connects a group that only runs reductions and has no training state.
    pub(super) fn build_collective(
        &self,
        attempt: Attempt,
        members: &MemberList,
        own_index: usize,
        abort: &AbortHandle,
    ) -> Result<Arc<dyn Collective>, CollectiveError> {
        let ring = connect_ring(&self.listener, attempt, members, own_index, abort)?;
        Ok(self.with_devices(ring))
    }

    fn with_devices(&self, ring: TcpRing) -> Arc<dyn Collective> {
        match &self.gpus {
            Some(gpus) => Arc::new(DeviceGroup::new(ring, Arc::clone(gpus))),
            None => Arc::new(ring),
        }
    }

    /// Stores the switch unless it was aborted. Cancellation aborts first and then clears the slot,
    /// so a stale switch never remains.
    fn store(&self, prepared: PreparedSwitch, abort: &AbortHandle) -> Result<(), CollectiveError> {
        let mut slot = self.lock();
        if let Some(error) = abort.error() {
            return Err(error);
        }
        let previous = slot.replace(prepared);
        drop(slot);
        // Close the previous ring outside the lock.
        drop(previous);
        Ok(())
    }

    /// Arms the prepared switch of `attempt`, which has been committed as `generation`.
    pub(super) fn arm(&self, attempt: Attempt, generation: Generation) {
        let mut slot = self.lock();
        if let Some(prepared) = slot
            .as_mut()
            .filter(|candidate| candidate.attempt == attempt)
        {
            prepared.generation = generation;
            self.armed_generation.store(generation.0, Ordering::Relaxed);
        }
    }

    /// Returns 0 if no switch is armed.
    pub(super) fn armed_generation(&self) -> Generation {
        Generation(self.armed_generation.load(Ordering::Relaxed))
    }

    /// Removes the prepared switch, armed or not.
    pub(super) fn take(&self) -> Option<PreparedSwitch> {
        let mut slot = self.lock();
        self.armed_generation.store(0, Ordering::Relaxed);
        slot.take()
    }

    fn lock(&self) -> MutexGuard<'_, Option<PreparedSwitch>> {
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

    fn leaving_plan() -> SwitchPlan {
        let next = NextGroup {
            parent: Generation(1),
            members: MemberList::complete(Vec::new()),
            source: Rank(0),
            receivers: Vec::new(),
        };
        SwitchPlan {
            attempt: ATTEMPT,
            next,
            own_index: None,
        }
    }

    fn new_builder() -> GroupBuilder {
        let listener = RingListener::bind(([127, 0, 0, 1], 0).into()).unwrap();
        let job = JobId::try_from("job-1".to_owned()).unwrap();
        GroupBuilder::new(
            listener,
            FolderDetector::new("checkpoints".into(), job),
            None,
        )
    }

    #[test]
    fn prepared_switch_is_armed_by_its_attempt_and_taken_once() {
        let builder = new_builder();
        let built = builder.build_next(leaving_plan(), &AbortHandle::new());
        assert_eq!(built, Input::NextBuilt { attempt: ATTEMPT });
        assert_eq!(builder.armed_generation(), Generation(0));
        builder.arm(Attempt::default(), Generation(5));
        assert_eq!(
            builder.armed_generation(),
            Generation(0),
            "that was another attempt"
        );
        builder.arm(ATTEMPT, Generation(5));
        assert_eq!(builder.armed_generation(), Generation(5));
        let taken = builder.take().unwrap();
        assert_eq!(taken.generation, Generation(5));
        assert!(matches!(taken.role, SwitchRole::LastGroup));
        assert_eq!(builder.armed_generation(), Generation(0));
        assert!(builder.take().is_none());
    }

    #[test]
    fn aborted_switch_is_not_stored() {
        let (builder, abort) = (new_builder(), AbortHandle::new());
        abort.abort("attempt 1.4 begins");
        let built = builder.build_next(leaving_plan(), &abort);
        assert!(matches!(built, Input::NextFailed { .. }), "{built:?}");
        assert!(builder.take().is_none());
    }
}
