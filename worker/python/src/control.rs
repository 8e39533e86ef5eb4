//! Runs the *control* all-reduce, the last one of a step or an evaluation. It sums the counters
//! (samples, loss and so on) over all workers, together with any values that the script logged.

use std::sync::Arc;

use convoy_collective::HostBuffer;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::logged_values::MAX_LOGGED_NAMES;
use convoy_engine::EngineError;
use convoy_step::counts::Counts;
use convoy_step::logged_values::{NamedValues, ShardValues};
use convoy_step::reduce::ReduceError;

use crate::batches::Batch;
use crate::engine::ScriptEngine;
use crate::link::Link;
use crate::slot::Slot;

impl ScriptEngine {
    /// The reducer's index for [`ScriptEngine::control`], which follows `measured`.
    pub(crate) fn control_index(&self) -> usize {
        self.measured_index() + 1
    }

    /// Adds up `counts` over the group, and waits for all reductions of `link`.
    pub(crate) fn reduce_counts(&self, counts: Counts, link: &Link) -> Result<Counts, ReduceError> {
        let words = counts.to_control().to_vec();
        let totals = all_reduce(words, &self.control, self.control_index(), link)?;
        Ok(Counts::from_control(&totals))
    }

    /// Like [`Self::reduce_counts`], and also averages what the script logged for each of
    /// `batches`.
    pub(crate) fn reduce_step<'a>(
        &mut self,
        counts: Counts,
        batches: impl Iterator<Item = &'a Batch>,
        logged: Vec<NamedValues>,
        link: &Link,
    ) -> Result<Counts, EngineError> {
        let index = self.control_index();
        let shard_values = |(batch, values): (&Batch, NamedValues)| ShardValues {
            shard: batch.request.shard,
            samples: batch.kept_samples(),
            values,
        };
        let shards = Vec::from_iter(batches.zip(logged).map(shard_values));
        let sum = |words| all_reduce(words, &self.control, index, link);
        let (mut totals, means) = self.logged_names.reduce(counts, &shards, &sum)?;
        if self.spec.has_decode() {
            totals.average_loss_over_kept_samples();
        }
        self.latest.logged_values = means;
        if let Some(name) = self.logged_names.first_dropped(&shards)
            && !std::mem::replace(&mut self.has_dropped_values, true)
        {
            let headline = format!(
                "the script logs more than {MAX_LOGGED_NAMES} different metrics, so {name:?} and \
                 any further ones are not recorded"
            );
            let hint = "log fewer metrics, and keep changing numbers out of their names";
            self.warn(Diagnostic::warning(Code::SCRIPT_CONTRACT, headline).hint(hint))?;
        }
        Ok(totals)
    }
}

/// Sums `words` over the group through `slot`, and waits for all reductions of `link`.
fn all_reduce(
    words: Vec<i64>,
    slot: &Slot,
    index: usize,
    link: &Link,
) -> Result<Vec<i64>, ReduceError> {
    // On some backends, reductions are known to be valid only once a later one succeeds. This
    // all-reduce is that later one, so all earlier ones must finish first.
    if link.needs_confirmation() {
        link.finish()?;
    }
    let buffer = Arc::new(HostBuffer::new(words));
    slot.fill(Arc::clone(&buffer) as _);
    let submitted = link.submit(index);
    // Wait even if the submission failed, so that no earlier reduction is left running.
    link.finish().and(submitted)?;
    Ok(buffer.values().to_vec())
}
