//! Evaluates a built-in or exported network, and sums its metrics and per-class results over the
//! *group* of workers that train together.

use convoy_common::ids::Rank;
use convoy_data::Split;
use convoy_engine::{ClassResult, EngineError, Group};
use convoy_step::reduce::ReduceTag;
use convoy_step::report::EvaluationCounts;

use crate::classes::Confusions;
use crate::engine::{GraphEngine, engine_error};

impl GraphEngine {
    pub(crate) fn evaluate_split(
        &mut self,
        tag: ReduceTag,
        split: Split,
        group: &Group<'_>,
    ) -> Result<EvaluationCounts, EngineError> {
        let plan = self.plan;
        let batch_count = plan
            .evaluation
            .batches(&plan.samples.pass, group.shards, split);
        let (trainer, batches) = self.trainer_and_batches();
        let mut counts = trainer
            .evaluate(tag, batch_count, batches)
            .map_err(engine_error)?;
        // The network's own metrics come first and are already in `counts`. The standard metrics
        // follow, and need a reduction of their own.
        let names = trainer.metric_names();
        let standard = &names[trainer.custom_metric_count()..];
        if !standard.is_empty() {
            let mut accumulator = std::mem::take(&mut trainer.prediction_counts().tally);
            accumulator.all_reduce(counts.samples as usize, group.sum)?;
            let results = accumulator.results().into_iter();
            let results = results.filter(|metric| standard.contains(&metric.name));
            counts
                .metrics
                .extend(results.map(|metric| metric.value.unwrap_or(f64::NAN)));
        }
        Ok(counts)
    }

    /// Sums the per-class results of the latest evaluation. Only rank 0 returns them.
    pub(crate) fn sum_classes(
        &mut self,
        group: &Group<'_>,
    ) -> Result<Vec<ClassResult>, EngineError> {
        let counts = self.trainer.prediction_counts();
        let (matrix, cells) = (std::mem::take(&mut counts.confusions), counts.cells.take());
        // With many classes the confusion matrix is too large to reduce, so the members reduce each
        // sample's cell index instead.
        let confusions = match cells {
            Some(mut cells) => {
                // Each member has filled in only its own samples and has zeros elsewhere, so the
                // sum joins the lists.
                cells.resize(self.readers.splits.test.len(), 0);
                Confusions::from_cells(&(group.sum)(cells)?)
            }
            None => Confusions::from_matrix(&(group.sum)(matrix)?),
        };
        let classes = self.trainer.task().classes as usize;
        Ok(match group.rank {
            Rank(0) => confusions.worst_classes(classes, self.readers.splits.train.class_names()),
            Rank(_) => Vec::new(),
        })
    }
}
