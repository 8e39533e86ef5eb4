//! Coordinators as they are, but for clock, disk and network: each machine runs leader loop, calls, Raft and journal of production.

mod clients;
mod ending;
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
use crate::record::Checked;

pub(crate) use clients::OWNER;
use clients::{Answer, Client, Wish};
use history::History;
use machine::{Machine, Running};
use network::Network;
use snapshots::Transfer;

/// What happens to coordinators and their clients.
pub(crate) enum Step {
    /// Time passes for the replica.
    Tick {
        id: u64,
        life: u64,
    },
    /// The leader loop looks at the time.
    Look {
        id: u64,
        life: u64,
    },
    Advance {
        id: u64,
        life: u64,
    },
    Deliver(Box<v1::RaftMessage>),
    SnapshotArrives(Box<Transfer>),
    SnapshotReported {
        id: u64,
        life: u64,
        to: u64,
        is_in_place: bool,
    },
    SnapshotSaved {
        id: u64,
        life: u64,
    },
    Start {
        id: u64,
    },
    /// A client begins something, or tries again.
    Ask {
        client: u64,
    },
    Request {
        client: u64,
        sequence: u64,
        id: u64,
        wish: Wish,
    },
    Read {
        id: u64,
    },
    /// Whoever submitted the schedule's job looks at it, again and again.
    Watch,
    /// And does not want it any more.
    Cancel,
    Answer {
        client: u64,
        sequence: u64,
        answer: Answer,
    },
    LosePatience {
        client: u64,
        attempt: u64,
    },
    Trouble(Trouble),
}

/// What goes wrong with coordinators, or is done to them.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Trouble {
    Crash,
    /// A crash that waits for an operation on the disk comes anyway.
    CrashAnyway {
        id: u64,
        life: u64,
    },
    Partition,
    Mend,
    ChangeMembers,
    TransferLeadership,
    FillDisk,
    EmptyDisk {
        id: u64,
    },
    LoseDisk,
    /// A process stands still, as when its machine is busy with something else.
    Pause,
    /// A clock is suddenly ahead.
    JumpClock,
    /// The next one gets the new build.
    Upgrade,
    /// No more of all this.
    CalmDown,
}

/// All coordinators, and what they came to.
pub(crate) struct Coordinators {
    machines: BTreeMap<u64, Machine>,
    network: Network,
    clients: BTreeMap<u64, Client>,
    history: History,
    /// Who has heard from whom, and so knows the other's folder.
    acquainted: BTreeSet<(u64, u64)>,
    /// By client: the value that it knows to be written.
    written: BTreeMap<u64, u64>,
    is_calm: bool,
}

impl Coordinators {
    pub(crate) fn new(plan: &Plan) -> Self {
        let own = &plan.coordinators;
        let founders: Vec<_> = (1..=own.replicas).map(ReplicaId).collect();
        let machine = |id| (id, Machine::new(id, founders.clone(), plan));
        Self {
            machines: (1..=own.replicas).map(machine).collect(),
            network: Network::new(own.network.clone()),
            clients: (OWNER..=own.clients)
                .map(|id| (id, Client::new(id)))
                .collect(),
            history: History::default(),
            acquainted: BTreeSet::new(),
            written: BTreeMap::new(),
            is_calm: false,
        }
    }

    /// After everything that is known to be committed.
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
        let running = running.filter(|machine| machine.running.is_some());
        running.map(|machine| machine.id).collect()
    }

    /// Who leads with the greatest term.
    pub(crate) fn leader(&self) -> Option<u64> {
        let leaders = self.machines.values().filter_map(|machine| {
            let role = machine.running.as_ref()?.coordinator.role();
            matches!(role, Role::Leader { .. }).then_some((role.term(), machine.id))
        });
        leaders.max().map(|(_, id)| id)
    }

    /// The life of a coordinator that runs.
    pub(crate) fn life(&self, id: u64) -> Option<u64> {
        let machine = self.machines.get(&id)?;
        machine.running.as_ref().map(|_| machine.life)
    }

    /// The coordinator in this life, with what it takes for the time.
    pub(crate) fn running(
        &mut self,
        id: u64,
        life: u64,
        now_us: u64,
    ) -> Option<(&mut Coordinator<SimulatedDisk>, MonotonicTime)> {
        let machine = self.machines.get_mut(&id)?;
        let now = machine.moment(now_us);
        let running = machine.running.as_mut().filter(|_| machine.life == life)?;
        Some((&mut running.coordinator, now))
    }

    /// The process of a coordinator, if it runs, with what it takes for the time.
    fn process(&mut self, id: u64, now_us: u64) -> Option<(&mut Running, MonotonicTime)> {
        let machine = self.machines.get_mut(&id)?;
        let now = machine.moment(now_us);
        Some((machine.running.as_mut()?, now))
    }

    /// Whether its whole process does nothing at this moment.
    pub(crate) fn stands_still(&self, id: u64, now_us: u64) -> bool {
        let machine = self.machines.get(&id);
        machine.is_some_and(|machine| machine.stands_until > now_us)
    }
}

impl World {
    pub(crate) fn begin_coordinators(&mut self) -> Checked {
        for id in self.coordinators.ids() {
            self.start(id)?;
        }
        for client in OWNER..=self.plan.coordinators.clients {
            let after_us = self.random.below(200_000);
            self.after(after_us, Event::Coordinators(Step::Ask { client }));
        }
        self.begin_troubles();
        Ok(())
    }

    pub(crate) fn coordinators_step(&mut self, step: Step) -> Checked {
        match step {
            Step::Tick { id, life } => self.tick(id, life),
            Step::Look { id, life } => self.look(id, life),
            Step::Advance { id, life } => self.advance(id, life),
            Step::Deliver(message) => self.deliver(*message),
            Step::SnapshotArrives(transfer) => self.snapshot_arrives(*transfer),
            Step::SnapshotReported {
                id,
                life,
                to,
                is_in_place,
            } => self.snapshot_reported(id, life, to, is_in_place),
            Step::SnapshotSaved { id, life } => self.snapshot_saved(id, life),
            Step::Start { id } => self.restart(id),
            Step::Ask { client } => self.ask(client),
            Step::Request {
                client,
                sequence,
                id,
                wish,
            } => self.request(client, sequence, id, wish),
            Step::Read { id } => self.begin_read(id),
            Step::Watch => self.watch(),
            Step::Cancel => self.cancel_job(),
            Step::Answer {
                client,
                sequence,
                answer,
            } => self.answered(client, sequence, answer),
            Step::LosePatience { client, attempt } => self.lose_patience(client, attempt),
            Step::Trouble(trouble) => self.trouble(trouble),
        }
    }

    fn step_after(&mut self, us: u64, step: Step) {
        self.after(us, Event::Coordinators(step));
    }
}
