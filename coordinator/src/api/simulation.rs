//! A coordinator without network, threads and clock, for simulations.
//!
//! Behind [`Coordinator`] are the replica, the leader loop and the calls of every real one, with the messages that agents, workers,
//! clients and other coordinators send and get. Who drives it is its clock, its disk and its network.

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
use convoy_state_machine::version::ClusterVersion;
use convoy_state_machine::{Cluster, Command, codec};
use tokio::sync::{Semaphore, mpsc, oneshot, watch};

pub use calls::{Call, coordinator_at};
pub use convoy_wire::redirect::Redirect;
pub use sessions::{AgentSession, Session, WorkerSession};

pub use crate::replication::{Broken, Writing};

use super::Api;
use crate::chaos::Chaos;
use crate::config::Timings;
use crate::leader::{Beginning, Event, Leader, Reply};
use crate::replication::{Ends, Failure, ReplicatedLog, SimulatedReplica, address_of};

/// Calls that wait for the leader loop; it takes them at the end of each turn.
const QUEUED_CALLS: usize = 1_024;

/// One coordinator.
pub struct Coordinator<D: Disk> {
    leader: Leader<ReplicatedLog>,
    replica: SimulatedReplica<D>,
    introduction: (ReplicaId, replica::Replica),
    api: Api,
    calls: mpsc::Receiver<Event>,
    sessions: u64,
}

impl<D: Disk> Coordinator<D> {
    /// A coordinator that goes on from what `replica` found on its disk. `supports`: the newest cluster version that its build knows.
    ///
    /// # Errors
    /// If its snapshot can't be read.
    pub fn new(
        replica: Replica<D>,
        start: &ReplicaStartup,
        supports: ClusterVersion,
        timings: Timings,
    ) -> Result<Self, Broken> {
        let own = replica.id();
        let (replica, ends) = SimulatedReplica::new(replica, start, supports)?;
        let Ends {
            log,
            directory,
            handle,
            cluster,
            introduction,
        } = ends;
        let (events, calls) = mpsc::channel(QUEUED_CALLS);
        let (newest_event, events_known) = watch::channel(0);
        let (accounts, accounts_known) = watch::channel(Default::default());
        let api = Api {
            gate: Gate::new(Access::Loopback, accounts_known),
            cluster_name: Arc::default(),
            certificate_lifetime_s: 0,
            events,
            hello: timings.hello,
            sessions: Default::default(),
            // Simulated calls have no timers to wait with.
            has_version: Arc::new(().into()),
            directory: directory.clone(),
            chaos: Chaos::of(false, own, handle.clone()),
            replica: handle,
            newest_event: events_known,
            streams: Arc::new(Semaphore::new(0)),
        };
        // Nobody listens: what it would say is a panic as well.
        let (told, _) = mpsc::unbounded_channel();
        let leader = Leader::new(Beginning {
            log,
            cluster,
            directory,
            introduction: introduction.clone(),
            timings,
            shutdown_ends_agents: false,
            is_run: false,
            failure: Failure::Tell(told),
            newest_event,
            accounts,
        });
        Ok(Self {
            leader,
            replica,
            introduction,
            api,
            calls,
            sessions: 0,
        })
    }

    /// The state that it holds.
    #[must_use]
    pub fn cluster(&self) -> &Cluster {
        self.leader.cluster()
    }

    /// What it is in its term.
    #[must_use]
    pub fn role(&self) -> Role {
        self.replica.keeper.known().role()
    }

    /// Who belongs to the cluster, as far as it knows.
    #[must_use]
    pub fn members(&self) -> &Replicas {
        self.replica.keeper.known().members()
    }

    /// How its replica of the log is doing.
    #[must_use]
    pub fn status(&self) -> convoy_consensus::Status {
        self.replica.keeper.known().status()
    }

    /// Whether a checkpoint that is complete waits for the log.
    #[must_use]
    pub fn is_committing_a_checkpoint(&self) -> bool {
        let mut commands = self.leader.commands_under_way();
        commands.any(|command| matches!(command, Command::CommitCheckpoint { .. }))
    }

    /// Puts a command into the log that its leader loop did not decide.
    pub fn propose(&mut self, command: Command) {
        let data =
            codec::encode_command(&command.into()).expect("commands of simulations are short");
        // The leader loop counts its proposals from 1 on.
        self.replica().propose(ProposalId(u64::MAX), data);
    }

    /// Its replica of the log.
    pub fn replica(&mut self) -> &mut Replica<D> {
        self.replica.keeper.replica()
    }

    /// The leader loop looks at the time, as it does regularly.
    pub fn tick(&mut self, now: MonotonicTime) {
        self.leader.handle(Event::Tick, now);
    }

    /// Time passes for the replica.
    pub fn tick_replica(&mut self) {
        self.replica.keeper.tick();
    }

    /// Whether something waits for [`advance`](Self::advance).
    #[must_use]
    pub fn is_due(&self) -> bool {
        self.replica.is_asked()
    }

    /// Another coordinator says who it is, which it does with each new connection. Whether it is heard: one whose build is too old
    /// for the cluster is not.
    pub fn meets(
        &mut self,
        (id, replica): (ReplicaId, replica::Replica),
        now: MonotonicTime,
    ) -> bool {
        let (reply, mut answer) = oneshot::channel();
        let introduced = Event::Introduced {
            id,
            replica,
            reply: Reply(reply),
        };
        self.leader.handle(introduced, now);
        matches!(answer.try_recv(), Ok(Ok(())))
    }

    /// Who it says it is.
    #[must_use]
    pub fn introduction(&self) -> (ReplicaId, replica::Replica) {
        self.introduction.clone()
    }

    /// A message of another coordinator's replica.
    ///
    /// # Errors
    /// If it is not handed to Raft.
    pub fn receive(
        &mut self,
        message: raft::v1::RaftMessage,
    ) -> Result<(), convoy_consensus::MessageError> {
        self.replica.receive(message)
    }

    /// Does what is due in the log, and what follows from it. Messages for other coordinators go to `send`.
    ///
    /// # Errors
    /// If it can't go on: its process ends.
    pub fn advance(
        &mut self,
        send: &mut dyn FnMut(ReplicaId, raft::v1::RaftMessage),
        now: MonotonicTime,
    ) -> Result<Output, Broken> {
        let (output, events) = self.replica.advance(send)?;
        if !events.is_empty() {
            self.leader.handle(Event::Log(events), now);
        }
        Ok(output)
    }

    /// Begins to write a state that it wants to have written; [`end_save`](Self::end_save) is the rest.
    pub fn begin_save(&mut self) -> Option<Writing<D>> {
        self.replica.begin_save()
    }

    /// Puts a state in its place. Returns the last entry that it contains, or why it was not written, which is no harm.
    ///
    /// # Errors
    /// If it can't go on: its process ends.
    pub fn end_save(&mut self, writing: Writing<D>) -> Result<Result<u64, String>, Broken> {
        let written = writing.end();
        let told = match &written {
            Ok(meta) => Ok(meta.index),
            Err(error) => Err(error.to_string()),
        };
        self.replica.keeper.snapshot_written(written)?;
        Ok(told)
    }

    /// Puts a leader's snapshot in its place, before its message is [received](Self::receive). Returns why, if that was not possible.
    ///
    /// # Errors
    /// If it can't go on: its process ends.
    pub fn install(&self, meta: SnapshotMeta, state: Bytes) -> Result<Result<(), String>, Broken> {
        match self.replica.install(meta, state) {
            Ok(()) => Ok(Ok(())),
            Err(error) => Ok(Err(error.borne()?)),
        }
    }
}
