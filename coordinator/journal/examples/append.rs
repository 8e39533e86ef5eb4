//! Benchmarks appends to the journal (the coordinator's Raft log) on a real disk: single entries,
//! batches, and a plain file as the baseline.
//!
//!     cargo run --release -p convoy-journal --example append -- FOLDER [ROUNDS]
//!
//! FOLDER should be an empty folder on the disk to measure; the files are removed afterwards. Each
//! round does 100 appends of every kind in turn, so that all kinds see the same machine load.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use convoy_journal::{
    Disk, DiskFile, Entry, EntryKind, HardState, Identity, Journal, JournalLimits, RealDisk,
};

const ENTRY_BYTES: usize = 200;
const APPENDS_PER_ROUND: usize = 100;
const BATCH_ENTRIES: u64 = 64;
const DEFAULT_ROUNDS: usize = 20;

/// The latencies of one kind of append.
struct Series {
    name: String,
    entries: u64,
    times: Vec<Duration>,
}

impl Series {
    fn new(name: impl Into<String>, entries: u64) -> Self {
        Self {
            name: name.into(),
            entries,
            times: Vec::new(),
        }
    }

    fn measure(
        &mut self,
        mut append: impl FnMut() -> Result<(), Box<dyn Error>>,
    ) -> Result<(), Box<dyn Error>> {
        for _ in 0..APPENDS_PER_ROUND {
            let start = Instant::now();
            append()?;
            self.times.push(start.elapsed());
        }
        Ok(())
    }

    fn report(&mut self) {
        self.times.sort_unstable();
        let quantile_us =
            |permille: usize| self.times[(self.times.len() - 1) * permille / 1000].as_micros();
        let total: Duration = self.times.iter().sum();
        let entries = self.entries as f64 * self.times.len() as f64;
        println!(
            "{:<28} {:>7} us p50 {:>7} us p99 {:>8} us worst {:>10.0} entries/s",
            self.name,
            quantile_us(500),
            quantile_us(990),
            quantile_us(1000),
            entries / total.as_secs_f64(),
        );
    }
}

struct Log {
    journal: Journal<RealDisk>,
    next_index: u64,
}

impl Log {
    fn append(&mut self, count: u64) -> Result<(), Box<dyn Error>> {
        let entries: Vec<Entry> = (self.next_index..self.next_index + count)
            .map(|index| Entry {
                index,
                term: 1,
                kind: EntryKind::Command,
                data: vec![7; ENTRY_BYTES],
            })
            .collect();
        // As in Raft, the previous commit index is written with the next entries.
        let hard_state = HardState {
            term: 1,
            vote: 1,
            commit: self.next_index - 1,
        };
        self.journal.append(Some(hard_state), &entries, true)?;
        self.next_index += count;
        Ok(())
    }
}

fn open_journal(folder: &Path) -> Result<(Journal<RealDisk>, usize), Box<dyn Error>> {
    let disk = Arc::new(RealDisk::open(folder)?);
    let (journal, recovered) = Journal::open(disk, JournalLimits::default())?;
    Ok((journal, recovered.entries.len()))
}

fn run(folder: &Path, rounds: usize) -> Result<(), Box<dyn Error>> {
    let start = Instant::now();
    let (mut journal, _) = open_journal(folder)?;
    journal.initialise(Identity {
        cluster: 1,
        replica: 1,
    })?;
    println!("creating the log took {:?}", start.elapsed());
    let mut log = Log {
        journal,
        next_index: 1,
    };

    let baseline_disk = RealDisk::open(&folder.join("plain"))?;
    let plain_bytes = 64 << 20;
    let mut plain = baseline_disk.create("file", plain_bytes)?;
    let mut offset = 0;

    let mut single = Series::new("log, one entry", 1);
    let mut batch = Series::new(format!("log, {BATCH_ENTRIES} entries"), BATCH_ENTRIES);
    let mut file = Series::new("plain file, write and sync", 1);
    for _ in 0..rounds {
        single.measure(|| log.append(1))?;
        batch.measure(|| log.append(BATCH_ENTRIES))?;
        file.measure(|| {
            // Wrap around, so that every write stays inside the preallocated file.
            plain.write_at(offset % (plain_bytes - 4096), &[7; ENTRY_BYTES])?;
            offset += ENTRY_BYTES as u64;
            Ok(plain.sync()?)
        })?;
    }
    for series in [&mut single, &mut batch, &mut file] {
        series.report();
    }
    let bytes = log.journal.bytes();
    drop(log);
    let start = Instant::now();
    let (_, entries) = open_journal(folder)?;
    println!(
        "opening it again ({entries} entries, {} MiB) took {:?}",
        bytes >> 20,
        start.elapsed()
    );
    Ok(())
}

fn main() -> Result<(), Box<dyn Error>> {
    let mut arguments = std::env::args().skip(1);
    let Some(folder) = arguments.next().map(PathBuf::from) else {
        return Err("usage: append FOLDER [ROUNDS]".into());
    };
    let rounds = match arguments.next() {
        Some(rounds) => rounds.parse()?,
        None => DEFAULT_ROUNDS,
    };
    let work_dir = folder.join("convoy-journal-append");
    let outcome = run(&work_dir, rounds);
    std::fs::remove_dir_all(&work_dir)?;
    outcome
}
