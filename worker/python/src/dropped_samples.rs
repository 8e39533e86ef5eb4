//! Accounts for the samples that a script's `decode` drops; see `convoy_worker.data.decoding`.
//!
//! A data shard that loses all its samples in a step still needs a batch, so it gets another one as
//! a *substitute*. Without ranks, that has the weight 0. With ranks it is trained on, because every
//! rank must take part in the script's own update.
//!
//! **Invariant:** a substitute depends only on the job and the data, never on the worker.

use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::ids::{EpochIndex, ShardIndex, StepIndex};
use convoy_common::metrics::NO_LOSS;
use convoy_common::order::{SampleOrder, hash_u64};
use convoy_data::{BatchRequest, Split};
use convoy_engine::EngineError;
use convoy_step::activity;
use convoy_step::counts::Counts;
use convoy_step::report::StepReport;
use convoy_step::runs::StepOutcome;

use crate::batches::{Batch, wait_for_batch};
use crate::engine::ScriptEngine;
use crate::raw_source::RawSource;

/// A substitute is first sought in this many later steps of the same shard, whose blocks are being
/// downloaded anyway.
const NEAR_STEPS: u64 = 8;
/// The search ends after this many samples. If `decode` keeps 1 in 500, it fails with a chance of 2
/// in a billion.
const MAX_TRIED_SAMPLES: u64 = 10_000;

impl ScriptEngine {
    /// The fraction of a step's samples that `decode` has kept. `totals` cover all workers.
    pub(crate) fn kept_share(&self, totals: &Counts) -> f64 {
        if !self.spec.has_decode() || totals.skipped_samples == 0 {
            return 1.0;
        }
        totals.samples.saturating_sub(totals.skipped_samples) as f64 / totals.samples as f64
    }

    pub(crate) fn step_report(&self, outcome: &StepOutcome) -> StepReport {
        // `false`: Convoy does not treat a script as a classifier, so no accuracy is reported.
        let mut report = outcome.report(false);
        if self.kept_share(&outcome.counts) == 0.0 && !outcome.skipped {
            report.loss = NO_LOSS;
        }
        report
    }
}

impl RawSource {
    /// Waits until `batch` is decoded. Its indexes are then those of the samples that the script
    /// gets, which only an evaluation batch may lack.
    pub(crate) fn account_for_drops(&self, mut batch: Batch) -> Result<Batch, EngineError> {
        self.keep_decoded_rows(&mut batch)?;
        let is_usable = batch.kept_samples() > 0;
        if is_usable && batch.request == self.first_request() && !self.runner.has_ranks()? {
            // The startup check loads this batch, so later steps need not download it again.
            self.weightless_substitute.get_or_init(|| batch.clone());
        }
        if is_usable || batch.request.split != Split::Train {
            return Ok(batch);
        }
        let substitute = match self.runner.has_ranks()? {
            true => self.trained_substitute(&batch.request)?,
            false => self.weightless_substitute()?,
        };
        batch.indexes = substitute.indexes;
        batch.source = substitute.source;
        Ok(batch)
    }

    /// Returns the description of a sample that could not be decoded, if there was one.
    fn keep_decoded_rows(&self, batch: &mut Batch) -> Result<Option<String>, EngineError> {
        let wait = || self.runner.kept_rows(&batch.source);
        let Some(kept) = activity::during(batch.describe(), wait)? else {
            return Ok(None);
        };
        // The rows ascend, and then repeat from the first.
        let distinct = kept
            .rows
            .chunk_by(|a, b| a < b)
            .next()
            .map_or(0, <[_]>::len);
        batch.dropped = batch.samples() - distinct as u64;
        batch.indexes = Vec::from_iter(kept.rows.iter().map(|row| batch.indexes[*row]));
        Ok(kept.problem)
    }

    fn trained_substitute(&self, empty: &BatchRequest) -> Result<Batch, EngineError> {
        let headline = "decode() has dropped all samples of a data shard in one step. A rank needs \
                        a batch, so it trains on the samples of another step instead";
        let hint = "to make that rarer, raise training.global_batch or lower training.data_shards";
        let code = Code::CHANGED_TRAINING;
        self.runner
            .warn(code.as_str(), headline, vec![hint.to_owned()])?;
        self.find_substitute(empty, self.candidates(empty))
    }

    fn first_request(&self) -> BatchRequest {
        self.plan.request(StepIndex(0), ShardIndex(0))
    }

    /// The same batch serves all steps and shards: the job's first, unless that is empty.
    fn weightless_substitute(&self) -> Result<Batch, EngineError> {
        if let Some(batch) = self.weightless_substitute.get() {
            return Ok(batch.clone());
        }
        let first = self.first_request();
        let candidates = std::iter::once(first.clone()).chain(self.candidates(&first));
        let batch = self.find_substitute(&first, candidates)?;
        Ok(self.weightless_substitute.get_or_init(|| batch).clone())
    }

    /// The first of the `candidates` of which `decode` keeps a sample.
    fn find_substitute(
        &self,
        empty: &BatchRequest,
        candidates: impl Iterator<Item = BatchRequest>,
    ) -> Result<Batch, EngineError> {
        let mut tried_samples = 0;
        let mut problem = None;
        for request in candidates {
            let raw = wait_for_batch(&self.start_one(request)?)?;
            let mut batch = self.decode_to_size(raw, self.fixed_size(empty))?;
            problem = self.keep_decoded_rows(&mut batch)?.or(problem);
            if batch.kept_samples() > 0 {
                return Ok(batch);
            }
            tried_samples += batch.samples();
            if tried_samples >= MAX_TRIED_SAMPLES {
                break;
            }
        }
        Err(nothing_kept(tried_samples, problem))
    }

    /// The shard's next batches, and then all batches of the current pass in random order.
    fn candidates(&self, empty: &BatchRequest) -> impl Iterator<Item = BatchRequest> {
        let (plan, shard) = (self.plan, empty.shard);
        let total_steps = plan.timeline.total_steps();
        // The startup check loads a second step, even if the job has only one.
        let step = empty.step.0.min(total_steps - 1);
        let near_steps = step + 1..total_steps.min(step + 1 + NEAR_STEPS);
        let near = near_steps.map(move |step| plan.request(StepIndex(step), shard));

        let pass = plan.samples.pass;
        let first_step = step - step % pass.steps();
        let shards = u64::from(pass.data_shards());
        let count = pass.steps().min(total_steps - first_step) * shards;
        let seed = self.spec.training.seed ^ hash_u64(step * shards + u64::from(shard.0));
        let order = SampleOrder::new(seed, EpochIndex(0), count);
        let far = (0..count).map(move |position| {
            let number = order.sample_at(position);
            let shard = ShardIndex((number % shards) as u32);
            plan.request(StepIndex(first_step + number / shards), shard)
        });
        near.chain(far)
    }
}

/// `problem` describes a sample that could not be decoded.
fn nothing_kept(samples: u64, problem: Option<String>) -> EngineError {
    let headline = format!("decode() kept none of the training samples in {samples} attempts");
    let error = Diagnostic::error(Code::INVALID_DATA, headline);
    EngineError::Script(match problem {
        Some(problem) => error
            .cause(problem)
            .hint("to see the traceback, remove data.on_broken"),
        None => error
            .hint("return the decoded sample, since None drops it")
            .hint("check the entries that it looks for: in tar shards, a key ends at the first dot")
            .hint("to train on a tiny share of the data, filter its files beforehand"),
    })
}
