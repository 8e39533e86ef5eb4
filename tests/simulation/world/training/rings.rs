//! Rings of workers: a reduction that all members took part in completes at each of them at its own time; if the ring breaks
//! meanwhile, some have it and others don't.

use convoy_common::ids::{Attempt, Phase, Rank, StepIndex, WorkerRef};
use convoy_membership::TrainingPosition;

use super::replicas::{Wake, What};
use super::toy::{State, Sums};
use super::{Event, Local, World};
use crate::record::{Checked, violated};

/// The ring of one attempt.
pub(crate) struct Ring {
    members: Vec<WorkerRef>,
    /// By rank.
    seats: Vec<Seat>,
    operations: Vec<Operation>,
    is_connected: bool,
    /// Nothing that is not complete yet will be.
    is_broken: bool,
}

#[derive(Clone, Copy, Default)]
struct Seat {
    process: Option<u64>,
    node: u64,
    has_left: bool,
    /// Operations that it took part in.
    operations: usize,
}

/// What an operation is about; the same for all members.
pub(crate) type Tag = (StepIndex, Phase, bool);

struct Operation {
    tag: Tag,
    /// By rank: who waits, with which ticket, and what it brings.
    parts: Vec<Option<(u64, Part)>>,
}

/// What a member brings.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Part {
    Sums(Sums),
    /// Of whoever holds it.
    State(Option<Holding>),
}

/// A state, and where whoever holds it stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Holding {
    pub(crate) state: State,
    pub(crate) place: TrainingPosition,
    /// As in `Replica`.
    pub(crate) evaluated: Option<(StepIndex, u64)>,
}

/// Why a member leaves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leaving {
    /// All is done, and everything was sent.
    Done,
    /// It was told to, or can't go on.
    Aborted,
    Dead,
    /// Its machine went silent: nobody is told.
    Vanished,
}

impl Ring {
    fn of(members: Vec<WorkerRef>) -> Self {
        Self {
            seats: vec![Seat::default(); members.len()],
            members,
            operations: Vec::new(),
            is_connected: false,
            is_broken: false,
        }
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &WorkerRef> {
        self.members.iter()
    }

    fn rank_of(&self, process: u64) -> Option<usize> {
        let mut seats = self.seats.iter();
        seats.position(|seat| seat.process == Some(process))
    }

    /// Those that can't be reached of the neighbours of a rank.
    fn missing_neighbours(&self, rank: usize) -> Vec<Rank> {
        let world = self.seats.len();
        let mut neighbours = vec![(rank + 1) % world, (rank + world - 1) % world];
        neighbours.dedup();
        let is_missing = |rank: &usize| {
            let seat = &self.seats[*rank];
            seat.process.is_none() || seat.has_left
        };
        let missing = neighbours.into_iter().filter(is_missing);
        missing.map(|rank| Rank(rank as u32)).collect()
    }

    /// Whether two neighbours are on these nodes.
    fn crosses(&self, nodes: (u64, u64)) -> bool {
        let next = self.seats.iter().cycle().skip(1);
        let mut neighbours = self.seats.iter().zip(next);
        neighbours.any(|(seat, next)| {
            let (low, high) = (seat.node.min(next.node), seat.node.max(next.node));
            (low, high) == nodes && seat.process.is_some() && next.process.is_some()
        })
    }
}

impl World {
    pub(crate) fn take_seat(
        &mut self,
        attempt: Attempt,
        members: Vec<WorkerRef>,
        own: usize,
        process: u64,
    ) {
        let node = self.processes.get(&process).map_or(0, |known| known.node);
        let ring = self.rings.entry(attempt);
        let ring = ring.or_insert_with(|| Ring::of(members));
        ring.seats[own] = Seat {
            process: Some(process),
            node,
            ..Seat::default()
        };
        self.connect_if_complete(attempt);
    }

    /// Connects a ring whose members are all there and can reach each other.
    pub(crate) fn connect_if_complete(&mut self, attempt: Attempt) {
        let Some(ring) = self.rings.get_mut(&attempt) else {
            return;
        };
        let is_there = |seat: &Seat| seat.process.is_some() && !seat.has_left;
        let is_cut = self.cut_nodes.iter().any(|nodes| ring.crosses(*nodes));
        if ring.is_connected || is_cut || !ring.seats.iter().all(is_there) {
            return;
        }
        ring.is_connected = true;
        let members: Vec<u64> = ring.seats.iter().filter_map(|seat| seat.process).collect();
        for process in members {
            let what = What::Connected(attempt);
            let wake = Local::Wakes(Wake { ticket: 0, what });
            self.soon_in(self.plan.reduce_us, process, wake);
        }
    }

    /// Where the members of a ring are, by rank.
    pub(crate) fn nodes_of(&self, attempt: Attempt) -> impl Iterator<Item = u64> {
        let seats = self.rings.get(&attempt).map(|ring| ring.seats.iter());
        seats.into_iter().flatten().map(|seat| seat.node)
    }

    /// Something happens to a member, whatever it waits for.
    pub(crate) fn wake_member(&mut self, attempt: Attempt, rank: Rank, what: What) {
        let ring = self.rings.get(&attempt);
        let seat = ring.and_then(|ring| ring.seats.get(rank.0 as usize));
        if let Some(process) = seat.and_then(|seat| seat.process) {
            let wake = Local::Wakes(Wake { ticket: 0, what });
            self.soon_in(self.plan.reduce_us, process, wake);
        }
    }

    pub(crate) fn missing_neighbours(&self, attempt: Attempt, process: u64) -> Vec<Rank> {
        let ring = self.rings.get(&attempt);
        let found = ring.and_then(|ring| Some(ring.missing_neighbours(ring.rank_of(process)?)));
        found.unwrap_or_default()
    }

    /// A member takes part in its next operation, and waits for it with this ticket.
    pub(crate) fn submit(
        &mut self,
        attempt: Attempt,
        process: u64,
        ticket: u64,
        tag: Tag,
        part: Part,
    ) -> Checked {
        let Some(ring) = self.rings.get_mut(&attempt) else {
            return Ok(());
        };
        let Some(rank) = ring.rank_of(process) else {
            return Ok(());
        };
        let world = ring.seats.len();
        let number = ring.seats[rank].operations;
        ring.seats[rank].operations += 1;
        if ring.operations.len() == number {
            ring.operations.push(Operation {
                tag,
                parts: vec![None; world],
            });
        }
        let operation = &mut ring.operations[number];
        if operation.tag != tag {
            let other = operation.tag;
            return violated(format!(
                "members of attempt {attempt} reduce different things: {tag:?} and {other:?}"
            ));
        }
        operation.parts[rank] = Some((ticket, part));
        let parts: Vec<(u64, Part)> = operation.parts.iter().copied().flatten().collect();
        if ring.is_broken {
            let unreachable = ring.missing_neighbours(rank);
            let what = What::Broken {
                attempt,
                unreachable,
            };
            let wake = Local::Wakes(Wake { ticket: 0, what });
            self.soon_in(self.plan.reduce_us, process, wake);
            return Ok(());
        }
        if parts.len() < world {
            return Ok(());
        }
        let waiting: Vec<(u64, u64)> = ring
            .seats
            .iter()
            .zip(&parts)
            .filter_map(|(seat, (ticket, _))| Some((seat.process?, *ticket)))
            .collect();
        let outcome = reduced(attempt, parts.into_iter().map(|(_, part)| part))?;
        let most_us = match outcome {
            Part::Sums(_) => self.plan.reduce_us,
            Part::State(_) => self.plan.transfer_us,
        };
        for (process, ticket) in waiting {
            let what = What::Reduced(outcome);
            self.soon_in(most_us, process, Local::Wakes(Wake { ticket, what }));
        }
        Ok(())
    }

    /// A member is gone from its ring, and the others notice.
    pub(crate) fn leave_ring(&mut self, attempt: Attempt, process: u64, why: Leaving) {
        let Some(ring) = self.rings.get_mut(&attempt) else {
            return;
        };
        let Some(rank) = ring.rank_of(process) else {
            return;
        };
        if std::mem::replace(&mut ring.seats[rank].has_left, true) {
            return;
        }
        ring.is_broken = true;
        if why == Leaving::Vanished {
            return;
        }
        let accused = match why {
            Leaving::Dead => vec![Rank(rank as u32)],
            Leaving::Done | Leaving::Aborted | Leaving::Vanished => Vec::new(),
        };
        let sent_us = match why {
            Leaving::Done => self.plan.reduce_us,
            Leaving::Aborted | Leaving::Dead | Leaving::Vanished => 0,
        };
        self.break_ring(attempt, accused, sent_us);
    }

    /// A process is gone from all its rings.
    pub(crate) fn leave_all_rings(&mut self, process: u64, why: Leaving) {
        let own = self.rings.iter().filter(|(_, ring)| {
            let seat = ring.rank_of(process).map(|rank| ring.seats[rank]);
            seat.is_some_and(|seat| !seat.has_left)
        });
        let own: Vec<Attempt> = own.map(|(attempt, _)| *attempt).collect();
        for attempt in own {
            self.leave_ring(attempt, process, why);
        }
    }

    /// All that are left in a ring notice, each at its time, that it is broken.
    fn break_ring(&mut self, attempt: Attempt, unreachable: Vec<Rank>, after_us: u64) {
        let Some(ring) = self.rings.get_mut(&attempt) else {
            return;
        };
        ring.is_broken = true;
        if !ring.is_connected {
            // Whoever is still to come is waited for.
            return;
        }
        let left = ring.seats.iter().filter(|seat| !seat.has_left);
        let left: Vec<u64> = left.filter_map(|seat| seat.process).collect();
        for process in left {
            let unreachable = unreachable.clone();
            let what = What::Broken {
                attempt,
                unreachable,
            };
            let event = Local::Wakes(Wake { ticket: 0, what });
            let notice_us = after_us + self.random.between(1, 2 * self.plan.reduce_us);
            self.after(notice_us, Event::In { process, event });
        }
    }

    /// Connections between two nodes break.
    pub(crate) fn break_rings_between(&mut self, nodes: (u64, u64)) {
        let crossing = self.rings.iter().filter(|(_, ring)| ring.crosses(nodes));
        let crossing: Vec<Attempt> = crossing.map(|(attempt, _)| *attempt).collect();
        for attempt in crossing {
            self.break_ring(attempt, Vec::new(), 0);
        }
    }

    /// Nodes can reach each other again.
    pub(crate) fn connect_rings(&mut self) {
        let all: Vec<Attempt> = self.rings.keys().copied().collect();
        for attempt in all {
            self.connect_if_complete(attempt);
        }
    }
}

/// What comes of all parts.
fn reduced(
    attempt: Attempt,
    parts: impl Iterator<Item = Part>,
) -> Result<Part, crate::record::Violation> {
    let (mut sums, mut state) = (Sums::default(), None);
    for part in parts {
        match part {
            Part::Sums(part) => sums = sums.plus(part),
            Part::State(None) => {}
            Part::State(Some(held)) if state.is_none_or(|state| state == held) => {
                state = Some(held);
            }
            Part::State(Some(_)) => {
                return violated(format!(
                    "two members of attempt {attempt} hold different states for the same position"
                ));
            }
        }
    }
    Ok(match state {
        None => Part::Sums(sums),
        held @ Some(_) => Part::State(held),
    })
}
