//! Recomputes one data shard (part of a batch) of a script's step and records each operation, for
//! replay and for diagnosing a NaN. The Python module `diagnostics.inspection` does the
//! observing; this file converts its results.

use convoy_common::spec::Precision;
use convoy_data::Drawing;
use convoy_engine::EngineError;
use convoy_replay::inspection::{
    InspectedSample, InspectionRequest, LargestValue, LayerOutput, Magnitude, Operation,
    SampleDescription, ShardFailure, ShardInspection, find_failing_rows, other_rows,
};
use convoy_replay::losses::{Scores, ShardOutputs};
use convoy_replay::picture::Picture;

use crate::batches::Batch;
use crate::engine::ScriptEngine;
use crate::interface::records::{Image, ObservedLayer, ObservedOperation, SampleResults};

impl Image {
    pub(crate) fn into_picture(self) -> Option<Picture> {
        let mut picture = Picture::from_planes(&self.planes, self.shape)?;
        picture.add_boxes(Drawing::labelled_boxes(&self.boxes));
        // Instances may have class 0, so Python marks the background as negative.
        let colour = |class: f32| (class >= 0.0).then(|| Drawing::colour(class as usize));
        picture.add_class_mask(&self.mask, colour);
        Some(picture)
    }
}

impl SampleResults {
    pub(crate) fn into_outputs(self, batch: &Batch) -> ShardOutputs {
        let Self(losses, labels, predictions) = self;
        ShardOutputs {
            shard: batch.request.shard.0,
            samples: batch.indexes.clone(),
            labels,
            scores: Scores::Losses {
                losses,
                predictions,
            },
        }
    }
}

impl From<ObservedOperation> for Operation {
    fn from(observed: ObservedOperation) -> Self {
        Self {
            name: observed.name,
            layer: observed.layer,
            follows_layer: observed.follows_layer,
            source: observed.source,
            reads: observed.reads,
            output: observed.output.map(magnitude),
            // A script's gradients are measured at its layers, in `LayerOutput`.
            gradient: None,
            has_bad_backward: observed.has_bad_backward,
        }
    }
}

impl From<ObservedLayer> for LayerOutput {
    fn from(observed: ObservedLayer) -> Self {
        Self {
            layer: observed.layer,
            output: magnitude(observed.output),
            gradient: observed.gradient.map(magnitude),
        }
    }
}

fn magnitude((rms, largest): (f64, f64)) -> Magnitude {
    Magnitude { rms, largest }
}

impl ScriptEngine {
    pub(crate) fn inspect_shard(
        &self,
        request: InspectionRequest<'_>,
    ) -> Result<ShardInspection, EngineError> {
        let (step, shard) = (request.step, request.shard);
        let batch = self.batches.load(self.plan.request(step, shard))?;
        let samples = batch.indexes.len();
        let shard_in_step = (step.0, shard.0, samples, self.plan.batch_samples(step));
        let inspection = self.checks.inspection(&batch.source, shard_in_step)?;
        let pass = inspection.observe()?;
        (request.on_progress)();

        let losses = pass.results.into_outputs(&batch).losses();
        let images = match request.with_pictures {
            true => inspection.images()?,
            false => Vec::new(),
        };
        let mut pictures = images.into_iter().map(Image::into_picture);
        let mut samples = Vec::new();
        for (row, index) in batch.indexes.iter().enumerate() {
            let description = SampleDescription {
                picture: pictures.next().flatten(),
                ..self.batches.describe_sample(*index, false)?
            };
            samples.push(InspectedSample::new(description, losses.get(row)));
        }
        if request.with_pictures {
            self.batches.annotate(&batch, &mut samples)?;
        }

        // If the shard is not finite, gather evidence: which rows fail on their own, and how large
        // the inputs and weights are.
        let failure = || {
            let failing_rows = find_failing_rows(samples.len(), |rows| {
                (request.on_progress)();
                inspection.fails(rows.start, rows.end)
            })?;
            let largest_inputs = |rows: &[usize]| inspection.largest_inputs(rows);
            // Compare the inputs of the first failing row, if any, with those of the rows that are
            // not known to fail.
            let failing_inputs = largest_inputs(failing_rows.get(..1).unwrap_or_default())?;
            let other_inputs = largest_inputs(&other_rows(samples.len(), &failing_rows))?;
            let weights = inspection.largest_weights()?;
            Ok::<_, EngineError>(ShardFailure {
                bad_loss: pass.bad_loss,
                bad_buffer: pass.bad_buffer,
                failing_rows,
                failing_inputs,
                other_inputs,
                largest_weight: LargestValue::among(weights),
                is_f16: self.spec.training.precision == Precision::F16,
            })
        };
        Ok(ShardInspection {
            failure: (!pass.is_finite).then(failure).transpose()?,
            operations: pass.operations.into_iter().map(Into::into).collect(),
            layer_outputs: pass.layer_outputs.into_iter().map(Into::into).collect(),
            samples,
        })
    }
}
