//! Simulated coordinators. Each runs the production leader loop, RPC handlers, Raft and journal on
//! a simulated clock, disk and network.

mod clients;
mod convergence;
mod faults;
mod history;
mod machine;
mod members;
mod network;
pub(super) mod plan;
mod replicas;
mod snapshots;

use std::collections::{BTreeMap, BTreeSet};

use convoy_consensus::{ReplicaId, Role};
use convoy_coordinator::simulation::Coordinator;
use convoy_journal::SimulatedDisk;
use convoy_proto::raft::v1;
use convoy_state_machine::Cluster;
use convoy_state_machine::time::MonotonicTime;

use super::plan::Plan;
use super::{Event, World};
use crate::record::CheckResult;

pub(crate) use clients::OWNER;
use clients::{Client, ClientResponse, Operation};
use history::History;
use machine::{CoordinatorProcess, Machine};
use network::Network;
use snapshots::SnapshotTransfer;

/// An event for a coordinator or a client.
pub(crate) enum CoordinatorEvent {
    RaftTick {
        id: u64,
        incarnation: u64,
    },
    LeaderTick {
        id: u64,
        incarnation: u64,
    },
    Advance {
        id: u64,
        incarnation: u64,
    },
    /// The leader's next round may be due.
    Idle {
        id: u64,
    },
    Deliver(Box<v1::RaftMessage>),
    SnapshotArrives(Box<SnapshotTransfer>),
    SnapshotReported {
        id: u64,
        incarnation: u64,
        to: u64,
        is_installed: bool,
    },
    SnapshotSaved {
        id: u64,
        incarnation: u64,
    },
    Start {
        id: u64,
    },
    /// A client sends a new command or retries its pending one.
    SendRequest {
        client: u64,
    },
    Request {
        client: u64,
        sequence: u64,
        id: u64,
        operation: Operation,
    },
    Read {
        id: u64,
    },
    /// The owner polls the simulated job.
    Watch,
    /// The owner cancels the simulated job.
    Cancel,
    Response {
        client: u64,
        sequence: u64,
        response: ClientResponse,
    },
    ClientTimeout {
        client: u64,
        attempt: u64,
    },
    Fault(CoordinatorFault),
}

/// A fault or administrative action that affects coordinators.
#[derive(Clone, Copy, Debug)]
pub(crate) enum CoordinatorFault {
    Crash,
    /// Forces a crash that was armed on a disk operation and has not triggered yet.
    ForceCrash {
        id: u64,
        incarnation: u64,
    },
    Partition,
    HealPartition,
    ChangeMembers,
    TransferLeadership,
    FillDisk,
    FreeDisk {
        id: u64,
    },
    LoseDisk,
    /// Pauses a process, as on an overloaded machine.
    Pause,
    /// Moves a coordinator's clock forward.
    JumpClock,
    StopFaults,
}

/// All coordinators, with their network, clients and committed history.
pub(crate) struct Coordinators {
    machines: BTreeMap<u64, Machine>,
    network: Network,
    clients: BTreeMap<u64, Client>,
    history: History,
    /// `(a, b)` means that coordinator `a` knows the storage id of `b`.
    known_peers: BTreeSet<(u64, u64)>,
    /// The latest value known to be written, by client id.
    written: BTreeMap<u64, u64>,
    faults_stopped: bool,
}

impl Coordinators {
    pub(crate) fn new(plan: &Plan) -> Self {
        let settings = &plan.coordinators;
        let initial_members: Vec<_> = (1..=settings.replicas).map(ReplicaId).collect();
        let machine = |id| (id, Machine::new(id, initial_members.clone(), plan));
        Self {
            machines: (1..=settings.replicas).map(machine).collect(),
            network: Network::new(settings.network.clone()),
            clients: (OWNER..=settings.clients)
                .map(|id| (id, Client::new(id)))
                .collect(),
            history: History::default(),
            known_peers: BTreeSet::new(),
            written: BTreeMap::new(),
            faults_stopped: false,
        }
    }

    /// The cluster state after all entries known to be committed.
    pub(crate) fn state(&self) -> &Cluster {
        self.history.state()
    }

    pub(crate) fn terms(&self) -> u64 {
        self.history.terms()
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.machines.keys().copied().collect()
    }

    fn running_ids(&self) -> Vec<u64> {
        let running = self.machines.values();
        let running = running.filter(|machine| machine.process.is_some());
        running.map(|machine| machine.id).collect()
    }

    /// The leader with the highest term.
    pub(crate) fn leader(&self) -> Option<u64> {
        let leaders = self.machines.values().filter_map(|machine| {
            let role = machine.process.as_ref()?.coordinator.role();
            matches!(role, Role::Leader { .. }).then_some((role.term(), machine.id))
        });
        leaders.max().map(|(_, id)| id)
    }

    /// The number of tasks in the rounds of all running coordinators.
    pub(crate) fn round_task_count(&self) -> u64 {
        let machines = self.machines.values();
        let processes = machines.filter_map(|machine| machine.process.as_ref());
        processes
            .map(|process| process.coordinator.round_task_count())
            .sum()
    }

    /// The coordinator's incarnation, if it is running.
    pub(crate) fn incarnation(&self, id: u64) -> Option<u64> {
        let machine = self.machines.get(&id)?;
        machine.process.as_ref().map(|_| machine.incarnation)
    }

    /// The coordinator and its local time, if this incarnation is still running.
    pub(crate) fn running(
        &mut self,
        id: u64,
        incarnation: u64,
        now_us: u64,
    ) -> Option<(&mut Coordinator<SimulatedDisk>, MonotonicTime)> {
        let machine = self.machines.get_mut(&id)?;
        let now = machine.local_time(now_us);
        let process = machine
            .process
            .as_mut()
            .filter(|_| machine.incarnation == incarnation)?;
        Some((&mut process.coordinator, now))
    }

    /// The coordinator's process and its local time, if it is running.
    fn process(
        &mut self,
        id: u64,
        now_us: u64,
    ) -> Option<(&mut CoordinatorProcess, MonotonicTime)> {
        let machine = self.machines.get_mut(&id)?;
        let now = machine.local_time(now_us);
        Some((machine.process.as_mut()?, now))
    }

    pub(crate) fn is_paused(&self, id: u64, now_us: u64) -> bool {
        let machine = self.machines.get(&id);
        machine.is_some_and(|machine| machine.paused_until > now_us)
    }
}

impl World {
    pub(crate) fn start_coordinators(&mut self) -> CheckResult {
        for id in self.coordinators.ids() {
            self.start_coordinator(id)?;
        }
        for client in OWNER..=self.plan.coordinators.clients {
            let after_us = self.random.below(200_000);
            self.schedule(
                after_us,
                Event::Coordinators(CoordinatorEvent::SendRequest { client }),
            );
        }
        self.start_coordinator_faults();
        Ok(())
    }

    pub(crate) fn handle_coordinator_event(&mut self, event: CoordinatorEvent) -> CheckResult {
        match event {
            CoordinatorEvent::RaftTick { id, incarnation } => self.on_raft_tick(id, incarnation),
            CoordinatorEvent::LeaderTick { id, incarnation } => {
                self.on_leader_tick(id, incarnation)
            }
            CoordinatorEvent::Advance { id, incarnation } => self.advance(id, incarnation),
            CoordinatorEvent::Idle { id } => self.on_idle(id),
            CoordinatorEvent::Deliver(message) => self.deliver(*message),
            CoordinatorEvent::SnapshotArrives(transfer) => self.on_snapshot_received(*transfer),
            CoordinatorEvent::SnapshotReported {
                id,
                incarnation,
                to,
                is_installed,
            } => self.on_snapshot_reported(id, incarnation, to, is_installed),
            CoordinatorEvent::SnapshotSaved { id, incarnation } => {
                self.on_snapshot_saved(id, incarnation)
            }
            CoordinatorEvent::Start { id } => self.restart_coordinator(id),
            CoordinatorEvent::SendRequest { client } => self.send_request(client),
            CoordinatorEvent::Request {
                client,
                sequence,
                id,
                operation,
            } => self.on_request(client, sequence, id, operation),
            CoordinatorEvent::Read { id } => self.begin_read(id),
            CoordinatorEvent::Watch => self.watch(),
            CoordinatorEvent::Cancel => self.cancel_job(),
            CoordinatorEvent::Response {
                client,
                sequence,
                response,
            } => self.on_response(client, sequence, response),
            CoordinatorEvent::ClientTimeout { client, attempt } => {
                self.on_client_timeout(client, attempt)
            }
            CoordinatorEvent::Fault(fault) => self.inject_coordinator_fault(fault),
        }
    }

    fn enqueue(&mut self, delay_us: u64, event: CoordinatorEvent) {
        self.schedule(delay_us, Event::Coordinators(event));
    }
}
