//! Appends the losses of each step to this worker's [loss file](convoy_replay::losses).
//!
//! **Invariant:** training never waits for the file. Another thread computes and writes the
//! records, and they are dropped while it can't keep up.

use std::fs::File;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::time::Duration;

use convoy_common::ids::{Generation, Rank, WorkerRef};
use convoy_engine::{Engine, EngineError};
use convoy_replay::losses::{MAGIC, ShardLosses, ShardOutputs, StepLosses, StepValue, file_name};
use convoy_step::logged_values::NamedValues;
use convoy_step::reduce::ReduceTag;
use convoy_step::report::StepReport;
use prost::Message;

use super::load::LoadedJob;

/// The longest queue of records; enough to outlast a disk that is busy with a checkpoint.
const MAX_QUEUED_STEPS: usize = 256;
/// Shortens the queue if each step has many logits, to bound its memory.
const MAX_QUEUED_LOGITS: u64 = 16 << 20;
/// How long an exiting worker waits for pending writes.
const FINISH_TIMEOUT: Duration = Duration::from_secs(1);
/// The first three ranks record each step's mean loss even if they have no per-sample losses, so
/// that the record survives the loss of any two workers.
const STEP_LOSS_WRITERS: u32 = 3;

struct StepRecord {
    tag: ReduceTag,
    report: StepReport,
    learning_rate: f64,
    shards: Vec<ShardOutputs>,
    values: NamedValues,
}

pub(super) struct LossFile {
    records: mpsc::SyncSender<StepRecord>,
    /// Closes when the thread ends.
    running: mpsc::Receiver<()>,
    has_dropped: bool,
}

impl LossFile {
    pub(super) fn new(loaded: &LoadedJob, me: &WorkerRef) -> Self {
        let (classes, batch) = (
            loaded.job.class_names.len() as u64,
            loaded.spec.training.global_batch,
        );
        // Estimate the logits in one step's record (classes × samples), to find how many records
        // fit into `MAX_QUEUED_LOGITS`.
        let logits = classes.max(loaded.spec.model.classes.unwrap_or(1).into()) * u64::from(batch);
        let steps = (MAX_QUEUED_LOGITS / logits.max(1)) as usize;
        let (records, queue) = mpsc::sync_channel(steps.clamp(4, MAX_QUEUED_STEPS));
        let (is_running, running) = mpsc::channel();
        let mut writer = Writer {
            folder: loaded.spec.checkpoints.folder.join(me.job.as_str()),
            me: me.clone(),
            file: None,
            failed_in: None,
        };
        let thread = std::thread::Builder::new().name("losses".to_owned());
        let spawned = thread.spawn(move || {
            queue.into_iter().for_each(|record| writer.write(record));
            drop(is_running);
        });
        if let Err(error) = spawned {
            tracing::warn!(%error, "cannot start the thread that records losses");
        }
        Self {
            records,
            running,
            has_dropped: false,
        }
    }

    /// Records the engine's latest step.
    pub(super) fn record(
        &mut self,
        engine: &mut dyn Engine,
        rank: Rank,
        tag: ReduceTag,
        report: StepReport,
        values: NamedValues,
    ) -> Result<(), EngineError> {
        let shards = engine.take_shard_outputs()?;
        if !shards.is_empty() || rank.0 < STEP_LOSS_WRITERS {
            self.append(StepRecord {
                tag,
                report,
                learning_rate: engine.learning_rate(),
                shards,
                values,
            });
        }
        Ok(())
    }

    fn append(&mut self, record: StepRecord) {
        let is_dropped = self.records.try_send(record).is_err();
        if is_dropped && !std::mem::replace(&mut self.has_dropped, true) {
            tracing::warn!(
                "writing to checkpoints.folder is too slow, so the losses of some steps will not be recorded"
            );
        }
    }

    /// Writes the remaining records, waiting at most [`FINISH_TIMEOUT`].
    pub(super) fn finish(self) {
        drop(self.records);
        if self.running.recv_timeout(FINISH_TIMEOUT) == Err(mpsc::RecvTimeoutError::Timeout) {
            tracing::warn!("timed out recording the last losses");
        }
    }
}

struct Writer {
    folder: PathBuf,
    me: WorkerRef,
    file: Option<File>,
    /// The generation (set of workers) in which a write failed. The failure may have left half a
    /// record, at which readers stop, so writing resumes in a new file in the next generation.
    failed_in: Option<Generation>,
}

impl Writer {
    fn write(&mut self, record: StepRecord) {
        let generation = record.tag.generation;
        if self.failed_in == Some(generation) {
            return;
        }
        let encode = |outputs: &ShardOutputs| ShardLosses::new(outputs.shard, &outputs.losses());
        let values = record.values.into_iter();
        let message = StepLosses {
            generation: generation.0,
            step: record.tag.step.next().0,
            loss: record.report.loss,
            is_skipped: record.report.skipped,
            accuracy: record
                .report
                .correct
                .map(|correct| correct as f32 / record.report.samples.max(1) as f32),
            learning_rate: record.learning_rate,
            shards: record.shards.iter().map(encode).collect(),
            values: Vec::from_iter(values.map(|(name, value)| StepValue { name, value })),
        };
        let open = || create(&self.folder, &file_name(generation, &self.me));
        // Use the open file, or create one. After an error the file is dropped and not put back.
        let written = self.file.take().map_or_else(open, Ok).and_then(|mut file| {
            file.write_all(&message.encode_length_delimited_to_vec())?;
            Ok(file)
        });
        match written {
            Ok(file) => self.file = Some(file),
            Err(error) => {
                tracing::warn!(%error, folder = %self.folder.display(), "cannot record losses");
                self.failed_in = Some(generation);
            }
        }
    }
}

fn create(folder: &Path, name: &str) -> io::Result<File> {
    std::fs::create_dir_all(folder)?;
    let mut file = File::create_new(folder.join(name))?;
    file.write_all(MAGIC)?;
    Ok(file)
}
