//! A coordinator without sockets, threads or a clock, for deterministic simulations.
//!
//! [`Coordinator`] runs the production Raft replica, leader loop and API handlers, and exchanges
//! the real protobuf messages. The caller supplies time, disk and network.

mod calls;
mod sessions;

use std::sync::Arc;

use bytes::Bytes;
use convoy_access::Access;
use convoy_access::gate::Gate;
use convoy_consensus::{Output, ProposalId, Replica, ReplicaId, ReplicaStartup, Replicas, Role};
use convoy_journal::{Disk, SnapshotMeta};
use convoy_proto::raft;
use convoy_state_machine::replica;
use convoy_state_machine::time::MonotonicTime;
use convoy_state_machine::{Cluster, Command, codec};
use tokio::sync::{Semaphore, mpsc, watch};

pub use calls::{Call, coordinator_at};
pub use convoy_wire::redirect::Redirect;
pub use sessions::{AgentSession, Session, WorkerSession};

pub use crate::replication::{CoordinatorFailure, SnapshotInProgress};

use super::Api;
use crate::chaos::Chaos;
use crate::config::Timings;
use crate::leader::{Event, Leader, LeaderParams};
use crate::replication::{
    FatalErrorHandler, ReplicatedLog, SimulatedHandles, SimulatedReplica, simulated_address,
};
use crate::webhooks::Webhooks;

/// The capacity of the leader loop's inbox, which is drained at the end of each simulated turn.
const MAX_QUEUED_CALLS: usize = 1_024;

/// A simulated coordinator.
pub struct Coordinator<D: Disk> {
    leader: Leader<ReplicatedLog>,
    replica: SimulatedReplica<D>,
    introduction: (ReplicaId, replica::Replica),
    api: Api,
    calls: mpsc::Receiver<Event>,
    session_counter: u64,
}

impl<D: Disk> Coordinator<D> {
    /// Starts a coordinator from what `replica` recovered from its disk.
    ///
    /// # Errors
    /// If its snapshot can't be read.
    pub fn new(
        replica: Replica<D>,
        start: &ReplicaStartup,
        timings: Timings,
    ) -> Result<Self, CoordinatorFailure> {
        let own_id = replica.id();
        let (replica, handles) = SimulatedReplica::new(replica, start)?;
        let SimulatedHandles {
            log,
            directory,
            handle,
            cluster,
            introduction,
        } = handles;
        let (events, calls) = mpsc::channel(MAX_QUEUED_CALLS);
        let (newest_event, newest_event_rx) = watch::channel(0);
        let (accounts, accounts_rx) = watch::channel(Default::default());
        let api = Api {
            gate: Gate::new(Access::Loopback, accounts_rx),
            cluster_name: Arc::default(),
            certificates: Default::default(),
            confirmations: Default::default(),
            installed_step: Default::default(),
            events,
            hello_timeout: timings.hello_timeout,
            session_counter: Default::default(),
            directory: directory.clone(),
            chaos: Chaos::new(false, own_id, handle.clone()),
            replica: handle,
            newest_event: newest_event_rx,
            stream_permits: Arc::new(Semaphore::new(0)),
            image_permits: Arc::new(Semaphore::new(0)),
            local_outputs: None,
            webhooks: Webhooks::new("", &[]),
        };
        // The receiver isn't needed: every reported failure also panics.
        let (failures, _) = mpsc::unbounded_channel();
        let leader = Leader::new(LeaderParams {
            log,
            cluster,
            directory,
            introduction: introduction.clone(),
            timings,
            shutdown_stops_agents: false,
            is_single_run: false,
            failure: FatalErrorHandler::Notify(failures),
            newest_event,
            accounts,
        });
        Ok(Self {
            leader,
            replica,
            introduction,
            api,
            calls,
            session_counter: 0,
        })
    }

    /// This coordinator's copy of the replicated state.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        self.leader.cluster()
    }

    /// The current Raft role.
    #[must_use]
    pub fn role(&self) -> Role {
        self.replica.adapter.replica_ref().role()
    }

    /// The Raft membership, as this coordinator knows it.
    #[must_use]
    pub fn members(&self) -> &Replicas {
        self.replica.adapter.replica_ref().members()
    }

    /// The status of the Raft replica.
    #[must_use]
    pub fn status(&self) -> convoy_consensus::Status {
        self.replica.adapter.replica_ref().status()
    }

    /// Whether a `CommitCheckpoint` command is in flight.
    #[must_use]
    pub fn is_committing_a_checkpoint(&self) -> bool {
        let mut commands = self.leader.commands_in_flight();
        commands.any(|command| matches!(command, Command::CommitCheckpoint { .. }))
    }

    /// Proposes a command directly, bypassing the leader loop.
    pub fn propose(&mut self, command: Command) {
        let data =
            codec::encode_command(&command.into()).expect("commands of simulations are short");
        // Can't clash with the leader loop's proposal ids, which count up from 1.
        self.replica().propose(ProposalId(u64::MAX), data);
    }

    pub fn replica(&mut self) -> &mut Replica<D> {
        self.replica.adapter.replica_mut()
    }

    /// Sends a timer tick to the leader loop.
    pub fn tick(&mut self, now: MonotonicTime) {
        self.leader.handle(Event::Tick, now);
    }

    /// Does the work that the leader loop does between events in a large cluster: computing
    /// scheduler plans in the background, and continuing long rounds of decisions. If a round has
    /// to wait, returns the number of milliseconds after which to call this again.
    pub fn run_idle(&mut self, now: MonotonicTime) -> Option<u64> {
        loop {
            if let Some(task) = self.leader.take_plan_task() {
                self.leader
                    .handle(Event::Planned(Box::new(task.run())), now);
            }
            let delay_ms = self.leader.idle_work_in_ms()?;
            self.leader.handle(Event::Idle, now);
            // The work is not due yet and the event changed nothing, so time has to pass first.
            if delay_ms > 0 && self.leader.idle_work_in_ms() == Some(delay_ms) {
                return Some(delay_ms);
            }
        }
    }

    /// The number of tasks in all of the leader's rounds so far.
    #[must_use]
    pub fn round_task_count(&self) -> u64 {
        self.leader.round_task_count
    }

    /// Advances the Raft replica by one tick.
    pub fn tick_replica(&mut self) {
        self.replica.adapter.tick();
    }

    /// Whether [`advance`](Self::advance) has work to do.
    #[must_use]
    pub fn has_pending_work(&self) -> bool {
        self.replica.has_requests()
    }

    /// Delivers the introduction that another coordinator sends on each new connection.
    pub fn accept_introduction(
        &mut self,
        (id, replica): (ReplicaId, replica::Replica),
        now: MonotonicTime,
    ) {
        self.leader.handle(Event::Introduction { id, replica }, now);
    }

    /// The id and description that this coordinator sends to the others.
    #[must_use]
    pub fn introduction(&self) -> (ReplicaId, replica::Replica) {
        self.introduction.clone()
    }

    /// Delivers a Raft message from another coordinator.
    ///
    /// # Errors
    /// If the message is rejected before it reaches Raft.
    pub fn receive(
        &mut self,
        message: raft::v1::RaftMessage,
    ) -> Result<(), convoy_consensus::MessageError> {
        self.replica.receive(message)
    }

    /// Processes pending Raft work and the resulting log events. Messages for other coordinators go
    /// to `send`.
    ///
    /// # Errors
    /// On a fatal error, at which a real process would exit.
    pub fn advance(
        &mut self,
        send: &mut dyn FnMut(ReplicaId, raft::v1::RaftMessage),
        now: MonotonicTime,
    ) -> Result<Output, CoordinatorFailure> {
        let (output, events) = self.replica.advance(send)?;
        if !events.is_empty() {
            self.leader.handle(Event::Log(events), now);
        }
        Ok(output)
    }

    /// Starts writing a requested snapshot, if any. Complete it with [`Self::finish_snapshot`].
    pub fn start_snapshot(&mut self) -> Option<SnapshotInProgress<D>> {
        self.replica.start_snapshot()
    }

    /// Completes a snapshot. Returns the index of its last entry, or a non-fatal write error.
    ///
    /// # Errors
    /// On a fatal error, at which a real process would exit.
    pub fn finish_snapshot(
        &mut self,
        write: SnapshotInProgress<D>,
    ) -> Result<Result<u64, String>, CoordinatorFailure> {
        let written = write.finish();
        let result = match &written {
            Ok(meta) => Ok(meta.index),
            Err(error) => Err(error.to_string()),
        };
        self.replica.adapter.on_snapshot_written(written)?;
        Ok(result)
    }

    /// Stores a leader's snapshot, before its message is [received](Self::receive). The inner error
    /// is non-fatal.
    ///
    /// # Errors
    /// On a fatal error, at which a real process would exit.
    pub fn install_snapshot(
        &self,
        meta: SnapshotMeta,
        state: Bytes,
    ) -> Result<Result<(), String>, CoordinatorFailure> {
        match self.replica.install(meta, state) {
            Ok(()) => Ok(Ok(())),
            Err(error) => Ok(Err(error.into_recoverable()?)),
        }
    }
}
