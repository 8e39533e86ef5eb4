//! Randomized crash tests: runs random log operations on a simulated disk that crashes at random
//! writes. Recovery must return everything that was synced, and nothing that was never written.

use std::io::Write;
use std::sync::Arc;

use convoy_journal::{
    Entry, EntryKind, HardState, Journal, JournalError, JournalLimits, Position, SimulatedDisk,
    SnapshotMeta, Snapshots,
};

use crate::fixture::{IDENTITY, Log, Random};
use crate::model::{LogState, Model};

const SEEDS: u64 = 1_500;
const STEPS: u64 = 60;

/// One seeded run of a log, checked against a model. Its operations return `Ok(false)` if a crash
/// interrupted them.
struct Simulation {
    random: Random,
    disk: SimulatedDisk,
    limits: JournalLimits,
    log: Option<Log>,
    model: Model,
    term: u64,
    is_initialised: bool,
    crashes: u32,
}

impl Simulation {
    fn new(seed: u64) -> Self {
        let mut random = Random(seed);
        let limits = JournalLimits {
            segment_bytes: random.between(64, 200) * 8,
            reserve_bytes: if random.one_in(2) { 0 } else { 512 },
            min_free_bytes: 0,
        };
        Self {
            disk: SimulatedDisk::new(random.next_u64()),
            random,
            limits,
            log: None,
            model: Model::new(),
            term: 1,
            is_initialised: false,
            crashes: 0,
        }
    }

    /// Schedules a crash at a random future disk operation, three times out of four.
    fn schedule_crash(&mut self) {
        let changes = self.random.between(0, 60);
        self.disk
            .crash_after((!self.random.one_in(4)).then_some(changes));
    }

    /// Simulates a power loss or a process kill.
    fn crash(&mut self) {
        self.log = None;
        self.disk = if self.random.one_in(4) {
            self.disk.kill()
        } else {
            self.disk.crash()
        };
        self.crashes += 1;
    }

    /// Opens the log and checks it against the model, retrying if the disk crashes during recovery.
    fn start(&mut self) -> Result<(), String> {
        loop {
            self.schedule_crash();
            match Journal::open(Arc::new(self.disk.clone()), self.limits) {
                Ok((log, recovered)) => {
                    if self.is_initialised && recovered.identity.is_none() {
                        return Err("the owner is lost".to_owned());
                    }
                    self.model.check_recovery(&recovered)?;
                    self.log = Some(log);
                    self.term = self.term.max(recovered.hard_state.term);
                    if recovered.identity.is_some() {
                        self.is_initialised = true;
                        return Ok(());
                    }
                    let done = self.try_on_log(|log| log.initialise(IDENTITY))?;
                    if done {
                        self.is_initialised = true;
                        return Ok(());
                    }
                }
                Err(error) if !self.disk.has_crashed() => return Err(error.to_string()),
                Err(_) => {}
            }
            self.crash();
        }
    }

    /// Runs `operation` on the log. Returns false if the disk crashed.
    fn try_on_log(
        &mut self,
        operation: impl FnOnce(&mut Log) -> Result<(), JournalError>,
    ) -> Result<bool, String> {
        let log = self.log.as_mut().ok_or("no log is open")?;
        match operation(log) {
            Ok(()) => Ok(true),
            Err(_) if self.disk.has_crashed() => Ok(false),
            Err(error) => Err(error.to_string()),
        }
    }

    fn append(&mut self) -> Result<bool, String> {
        let state = self.model.current().clone();
        let last = state.last().index;
        let committed = state.hard_state.commit.max(state.start.index);
        let replaces = self.random.one_in(4) && committed < last;
        let first = if replaces {
            self.term += 1;
            self.random.between(committed + 1, last)
        } else {
            last + 1
        };
        let count = self.random.between(0, 5);
        let entries: Vec<Entry> = (first..first + count)
            .map(|index| self.random_entry(index))
            .collect();
        let end = entries.last().map_or(last, |entry| entry.index);
        let hard_state = (!self.random.one_in(3) || self.term > state.hard_state.term).then(|| {
            let min_index = state.hard_state.commit.max(state.start.index);
            HardState {
                term: self.term,
                vote: if self.term == state.hard_state.term {
                    state.hard_state.vote
                } else {
                    self.random.between(0, 3)
                },
                commit: self.random.between(min_index, end),
            }
        });
        let sync = !self.random.one_in(3);
        self.model
            .record_writes(state.append_states(hard_state, &entries));
        let done = self.try_on_log(|log| log.append(hard_state, &entries, sync))?;
        if done && sync {
            self.model.mark_synced();
        }
        Ok(done)
    }

    fn random_entry(&mut self, index: u64) -> Entry {
        let bytes = match self.random.between(0, 9) {
            0 => 0,
            1 => self.limits.max_entry_bytes(),
            _ => self.random.between(1, 120),
        };
        Entry {
            index,
            term: self.term,
            kind: if self.random.one_in(5) {
                EntryKind::Membership
            } else {
                EntryKind::Command
            },
            data: (0..bytes).map(|_| self.random.next_u64() as u8).collect(),
        }
    }

    /// Writes a snapshot. Returns false if the disk crashed.
    fn write_snapshot(&mut self, at: Position) -> Result<bool, String> {
        let meta = SnapshotMeta {
            index: at.index,
            term: at.term,
            voters: vec![1, 2, 3],
            ..SnapshotMeta::default()
        };
        let bytes = self.random.between(0, 3000) as usize;
        self.model.snapshots.push(Some(meta.clone()));
        let written = Snapshots::open(Arc::new(self.disk.clone()))
            .and_then(|snapshots| snapshots.writer(meta.clone()))
            .and_then(|mut writer| {
                writer
                    .write_all(&vec![at.index as u8; bytes])
                    .map_err(|source| JournalError::Io {
                        operation: "write",
                        file: "snapshot".to_owned(),
                        source,
                    })?;
                writer.finish()
            });
        match written {
            Ok(()) => {
                self.model.snapshots = vec![Some(meta)];
                Ok(true)
            }
            Err(_) if self.disk.has_crashed() => Ok(false),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Snapshots a random committed entry, then compacts the log.
    fn take_snapshot(&mut self) -> Result<bool, String> {
        let state = self.model.current().clone();
        let newest = self.newest_snapshot();
        let committed = state.hard_state.commit.max(state.start.index);
        if committed <= newest {
            return Ok(true);
        }
        let index = self.random.between(newest + 1, committed);
        let Some(term) = state.term_at(index) else {
            return Ok(true);
        };
        // Sync first: a snapshot contains only committed entries, which are durable.
        let durable = self.try_on_log(|log| log.append(None, &[], true))?;
        if !durable {
            return Ok(false);
        }
        self.model.mark_synced();
        if !self.write_snapshot(Position { index, term })? {
            return Ok(false);
        }
        let end = self.random.between(state.start.index, index);
        let Some(term) = state.term_at(end) else {
            return Ok(true);
        };
        let compacted = state.with_start(Position { index: end, term });
        let changes = self.disk.changes();
        self.model.record_writes(vec![compacted]);
        let done = self.try_on_log(|log| log.compact(end + 1))?;
        if !done {
            return Ok(false);
        }
        if self.disk.changes() == changes {
            // No segment was obsolete, so compaction wrote nothing.
            self.model.states.pop();
        }
        self.model.mark_synced();
        self.prune()
    }

    fn prune(&mut self) -> Result<bool, String> {
        let keep = self.random.between(1, 2) as usize;
        let pruned = Snapshots::open(Arc::new(self.disk.clone()))
            .and_then(|snapshots| snapshots.prune(keep));
        match pruned {
            Ok(()) => Ok(true),
            Err(_) if self.disk.has_crashed() => Ok(false),
            Err(error) => Err(error.to_string()),
        }
    }

    /// Installs a leader's snapshot, whose last entry is missing from this log or conflicts with
    /// it.
    fn install_snapshot(&mut self) -> Result<bool, String> {
        let state = self.model.current().clone();
        let committed = state.hard_state.commit.max(state.start.index);
        let min_index = committed.max(self.newest_snapshot()) + 1;
        self.term += 1;
        let max_index = min_index.max(state.last().index) + 3;
        let end = Position {
            index: self.random.between(min_index, max_index),
            term: self.term,
        };
        if !self.write_snapshot(end)? {
            return Ok(false);
        }
        if self.random.one_in(3) {
            // Crash between writing the snapshot and updating the log.
            self.log = None;
            return Ok(false);
        }
        self.model.record_writes(vec![state.with_start(end)]);
        let done = self.try_on_log(|log| log.restart_after(end))?;
        if done {
            self.model.mark_synced();
        }
        Ok(done)
    }

    fn newest_snapshot(&self) -> u64 {
        let newest = self.model.snapshots.last();
        newest.and_then(Option::as_ref).map_or(0, |meta| meta.index)
    }

    fn step(&mut self) -> Result<(), String> {
        let survived = match self.random.between(0, 19) {
            0..=12 => self.append()?,
            13..=15 => self.take_snapshot()?,
            16 => self.install_snapshot()?,
            17 => {
                // Restart the process without losing unsynced writes.
                self.log = None;
                return self.start();
            }
            18 => false,
            _ => {
                self.disk.crash_after(Some(0));
                self.append()?
            }
        };
        if !survived {
            self.crash();
            return self.start();
        }
        Ok(())
    }
}

fn simulate(seed: u64) -> Result<u32, String> {
    let mut simulation = Simulation::new(seed);
    simulation.start()?;
    for _ in 0..STEPS {
        simulation.step()?;
    }
    Ok(simulation.crashes)
}

fn run(seeds: std::ops::Range<u64>) {
    let mut crashes = 0;
    for seed in seeds.clone() {
        match simulate(seed) {
            Ok(count) => crashes += count,
            Err(reason) => panic!("seed {seed}: {reason}"),
        }
    }
    let runs = seeds.end - seeds.start;
    assert!(
        u64::from(crashes) > runs,
        "{crashes} crashes in {runs} lives"
    );
}

#[test]
fn random_crashes_lose_no_synced_data_and_invent_none() {
    run(0..SEEDS);
}

#[test]
#[ignore = "some minutes: the same with many more seeds"]
fn long_random_crashes_lose_no_synced_data() {
    run(SEEDS..SEEDS + 60_000);
}

#[test]
fn model_finds_a_lost_entry() {
    let mut model = Model::new();
    let disk = SimulatedDisk::new(1);
    let mut log = crate::fixture::new_log(&disk);
    let entries = [crate::fixture::entry(1, 1), crate::fixture::entry(2, 1)];
    log.append(None, &entries, true).unwrap();
    let mut lost: LogState = model.current().clone();
    lost.entries = entries.to_vec();
    lost.entries.push(crate::fixture::entry(3, 1));
    model.record_writes(vec![lost]);
    model.mark_synced();
    let (_, recovered) = crate::fixture::open(&disk).unwrap();
    assert!(model.check_recovery(&recovered).is_err());
}
