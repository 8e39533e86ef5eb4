//! An all-reduce group inside one process, for simulation and tests.
//!
//! The last rank to submit performs the reduction, in rank order, so results don't depend on
//! timing.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError, Weak};

use convoy_common::ids::Rank;

use crate::abort::{AbortHandle, Wake};
use crate::buffer::SharedBuffer;
use crate::collective::{Collective, OpTag, ReadyEvent, Ticket};
use crate::element::{ReduceOp, reducer};
use crate::error::{CollectiveError, Failure};
use crate::holders::Holders;
use crate::operation::{Header, Request};
use crate::sync::locked;

/// The placeholder for a peer's address in errors.
const ADDRESS: &str = "an address in this process";

/// One member of a group whose members are threads of this process. Dropping it breaks the group
/// for the others.
pub struct InProcess {
    member: Arc<Member>,
}

/// Shared through an `Arc` so that the abort handle can wake it.
struct Member {
    rank: Rank,
    group: Arc<Group>,
    abort: AbortHandle,
}

struct Group {
    world: u32,
    state: Mutex<GroupState>,
    progressed: Condvar,
}

struct GroupState {
    /// Operations that some ranks have submitted and some have not, oldest first.
    pending: VecDeque<PendingOp>,
    completed: u64,
    /// The number of operations submitted, indexed by rank.
    submitted: Vec<u64>,
    /// Scratch space for results, as `u64` for alignment.
    result: Vec<u64>,
    broken: Option<GroupFailure>,
}

struct PendingOp {
    header: Header,
    request: Request,
    first_rank: Rank,
    /// Indexed by rank; `None` until that rank has submitted.
    buffers: Vec<Option<Arc<dyn SharedBuffer>>>,
}

/// The rank that broke the group gets `own_error`; all others get `peer_error`.
struct GroupFailure {
    culprit: Rank,
    own_error: CollectiveError,
    peer_error: CollectiveError,
}

impl InProcess {
    /// A group of `world` members, in the order of their ranks.
    #[must_use]
    pub fn group(world: u32) -> Vec<Self> {
        let state = GroupState {
            pending: VecDeque::new(),
            completed: 0,
            submitted: vec![0; world as usize],
            result: Vec::new(),
            broken: None,
        };
        let group = Arc::new(Group {
            world,
            state: Mutex::new(state),
            progressed: Condvar::new(),
        });
        let member = |rank| {
            let abort = AbortHandle::new();
            let member = Arc::new(Member {
                rank: Rank(rank),
                group: Arc::clone(&group),
                abort,
            });
            let waiter: Weak<Member> = Arc::downgrade(&member);
            member.abort.attach(waiter as Weak<dyn Wake>);
            Self { member }
        };
        (0..world).map(member).collect()
    }
}

impl Collective for InProcess {
    fn submit(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        op: ReduceOp,
        tag: OpTag,
        _ready: ReadyEvent,
    ) -> Result<Ticket, CollectiveError> {
        let Member { rank, group, .. } = &*self.member;
        group.submit(*rank, buffer, Request::Reduce(op), tag)
    }

    fn submit_copy(
        &self,
        buffer: Arc<dyn SharedBuffer>,
        holders: &Holders,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        let Member { rank, group, .. } = &*self.member;
        holders.check(group.world)?;
        group.submit(*rank, buffer, Request::Copy(holders.clone()), tag)
    }

    fn check(&self) -> Result<(), CollectiveError> {
        self.member.group.lock().check(self.member.rank)
    }

    fn wait(&self, ticket: Ticket) -> Result<(), CollectiveError> {
        self.member.group.wait(self.member.rank, ticket)
    }

    fn abort_handle(&self) -> AbortHandle {
        self.member.abort.clone()
    }

    fn rank(&self) -> Rank {
        self.member.rank
    }

    fn world(&self) -> u32 {
        self.member.group.world
    }
}

impl Drop for InProcess {
    fn drop(&mut self) {
        let Member { rank, group, .. } = &*self.member;
        group.fail(*rank, CollectiveError::closed("the group was closed"));
    }
}

impl Wake for Member {
    fn wake(&self) {
        if let Some(error) = self.abort.error() {
            self.group.fail(self.rank, error);
        }
    }
}

impl Group {
    fn submit(
        &self,
        rank: Rank,
        buffer: Arc<dyn SharedBuffer>,
        request: Request,
        tag: OpTag,
    ) -> Result<Ticket, CollectiveError> {
        let (dtype, elements) = (buffer.dtype(), buffer.len() as u64);
        let rank_index = rank.0 as usize;
        let mut state = self.lock();
        state.check(rank)?;
        let sequence = state.submitted[rank_index];
        let header = Header {
            sequence,
            tag,
            dtype,
            op: request.op(),
            elements,
        };
        // The operation's index in `pending`. The first rank to submit it creates the entry.
        let index = (sequence - state.completed) as usize;
        if index == state.pending.len() {
            let buffers = vec![None; self.world as usize];
            state.pending.push_back(PendingOp {
                header,
                request,
                first_rank: rank,
                buffers,
            });
        }
        let operation = &mut state.pending[index];
        if operation.header != header {
            let error = out_of_step(operation, &header);
            drop(state);
            self.fail(rank, error.clone());
            return Err(error);
        }
        operation.buffers[rank_index] = Some(buffer);
        state.submitted[rank_index] += 1;
        let result = state.complete_if_possible();
        drop(state);
        match result {
            Ok(()) => self.progressed.notify_all(),
            Err(error) => self.fail(rank, error),
        }
        Ok(Ticket(sequence))
    }

    fn wait(&self, rank: Rank, ticket: Ticket) -> Result<(), CollectiveError> {
        let Ticket(ticket) = ticket;
        let mut state = self.lock();
        let submitted = state.submitted[rank.0 as usize];
        if ticket >= submitted {
            return Err(Failure::ForeignTicket { ticket, submitted }.into());
        }
        while ticket >= state.completed {
            state.check(rank)?;
            state = self
                .progressed
                .wait(state)
                .unwrap_or_else(PoisonError::into_inner);
        }
        Ok(())
    }

    /// Breaks the group, unless it is broken already.
    fn fail(&self, culprit: Rank, own_error: CollectiveError) {
        let mut state = self.lock();
        state.pending.clear();
        if state.broken.is_none() {
            let (during, cause) = (
                "in its group".to_owned(),
                io::Error::other(own_error.to_string()),
            );
            let peer_error = Failure::PeerLost {
                rank: culprit,
                address: ADDRESS.to_owned(),
                during,
                cause,
            }
            .into();
            state.broken = Some(GroupFailure {
                culprit,
                own_error,
                peer_error,
            });
        }
        drop(state);
        self.progressed.notify_all();
    }

    fn lock(&self) -> MutexGuard<'_, GroupState> {
        locked(&self.state)
    }
}

impl GroupState {
    fn check(&self, rank: Rank) -> Result<(), CollectiveError> {
        match &self.broken {
            None => Ok(()),
            Some(group_failure) if group_failure.culprit == rank => {
                Err(group_failure.own_error.clone())
            }
            Some(group_failure) => Err(group_failure.peer_error.clone()),
        }
    }

    /// Completes the oldest operation if all ranks have submitted it.
    fn complete_if_possible(&mut self) -> Result<(), CollectiveError> {
        let has_all_buffers =
            |operation: &mut PendingOp| operation.buffers.iter().all(Option::is_some);
        let Some(operation) = self.pending.pop_front_if(has_all_buffers) else {
            return Ok(());
        };
        let Header {
            dtype, elements, ..
        } = operation.header;
        let bytes = elements as usize * dtype.bytes();
        self.result
            .resize(self.result.len().max(bytes.div_ceil(size_of::<u64>())), 0);
        let result: &mut [u8] = &mut bytemuck::cast_slice_mut(&mut self.result)[..bytes];
        operation.compute_result(result)?;
        for buffer in operation.buffers.iter().flatten() {
            with_bytes(&operation.header, &**buffer, |values| {
                values.copy_from_slice(result)
            })?;
        }
        self.completed += 1;
        Ok(())
    }
}

impl PendingOp {
    /// Reduces or copies the ranks' buffers into `result`.
    fn compute_result(&self, result: &mut [u8]) -> Result<(), CollectiveError> {
        let members = self.buffers.iter().flatten().zip(0..);
        match &self.request {
            Request::Reduce(op) => {
                let reduce = reducer(self.header.dtype, *op);
                for (buffer, rank) in members {
                    with_bytes(&self.header, &**buffer, |values| match rank {
                        0 => result.copy_from_slice(values),
                        _ => reduce(result, values),
                    })?;
                }
            }
            Request::Copy(holders) => {
                let is_holder =
                    |(_, rank): &(&Arc<dyn SharedBuffer>, u32)| holders.contains(Rank(*rank));
                if let Some((buffer, _)) = members.into_iter().find(is_holder) {
                    with_bytes(&self.header, &**buffer, |values| {
                        result.copy_from_slice(values)
                    })?;
                }
            }
        }
        Ok(())
    }
}

fn with_bytes(
    header: &Header,
    buffer: &dyn SharedBuffer,
    mut use_bytes: impl FnMut(&mut [u8]),
) -> Result<(), CollectiveError> {
    header.with_elements(buffer, |elements| {
        use_bytes(elements.into_bytes());
        Ok(())
    })
}

fn out_of_step(operation: &PendingOp, ours: &Header) -> CollectiveError {
    Failure::OutOfStep {
        rank: operation.first_rank,
        address: ADDRESS.to_owned(),
        theirs: operation.header.to_string(),
        ours: ours.to_string(),
    }
    .into()
}
