//! Sorts the per-sample loss records of all workers by step, and drops those of steps that were
//! later repeated. The records are spread over temporary files by step range, since those of a
//! large job don't fit in memory.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::fs::File;
use std::io::{self, BufWriter, Read, Seek, Write};
use std::ops::RangeInclusive;

use convoy_cli::display::TransferBar;
use convoy_replay::losses::{self, MAGIC, SampleLoss, StepLosses};
use prost::Message;

/// Well below the usual limit of 1,024 open files. Only one file at a time is read into memory.
const MAX_FILES: u64 = 256;

pub(super) struct StepSorter {
    steps: RangeInclusive<u64>,
    /// Each file holds the records of one range of steps. The key is the index of the range.
    files: BTreeMap<u64, BufWriter<File>>,
    record_bytes: u64,
}

impl StepSorter {
    /// Records outside `steps` will be ignored.
    pub(super) fn new(steps: RangeInclusive<u64>) -> Self {
        Self {
            steps,
            files: BTreeMap::new(),
            record_bytes: 0,
        }
    }

    pub(super) fn add(&mut self, record: &StepLosses) -> io::Result<()> {
        if !self.steps.contains(&record.step) || record.shards.is_empty() {
            return Ok(());
        }
        let steps_per_file = (self.steps.end() - self.steps.start()) / MAX_FILES + 1;
        let index = (record.step - self.steps.start()) / steps_per_file;
        let file = match self.files.entry(index) {
            Entry::Occupied(entry) => entry.into_mut(),
            Entry::Vacant(entry) => {
                let file = entry.insert(BufWriter::new(tempfile::tempfile()?));
                file.write_all(MAGIC)?;
                file
            }
        };
        let bytes = record.encode_length_delimited_to_vec();
        self.record_bytes += bytes.len() as u64;
        file.write_all(&bytes)
    }

    /// Visits the samples in training order. If a data shard (one part of a step's batch) was
    /// recomputed after a failure, only the record from the latest generation of workers is used.
    pub(super) fn for_each_sample(self, mut visit: impl FnMut(SampleLoss)) -> io::Result<()> {
        let bar = TransferBar::start(false);
        let progress = bar.progress();
        progress.start_stage("adding up the losses", self.record_bytes);
        for writer in self.files.into_values() {
            let (mut file, mut bytes) = (writer.into_inner()?, Vec::new());
            file.rewind()?;
            file.read_to_end(&mut bytes)?;
            let mut records = Vec::from_iter(losses::read(&bytes).map_err(io::Error::other)?);
            // With the records in order of generation, a later one replaces an earlier one of the
            // same (step, shard) in the map. The map also sorts them into training order.
            records.sort_by_key(|record| record.generation);
            let mut shards = BTreeMap::new();
            for record in &records {
                let recorded = record.shards.iter();
                shards.extend(recorded.map(|shard| ((record.step, shard.shard), shard)));
            }
            let samples = shards.into_values().flat_map(|shard| shard.samples());
            samples.for_each(&mut visit);
            let advanced = progress.advance((bytes.len() - MAGIC.len()) as u64);
            advanced.map_err(io::Error::other)?;
        }
        Ok(())
    }
}
