//! The moving average of the weights, which evaluation and exported weights use.

use convoy_common::spec::OptimizerSpec;
use convoy_torch::FlatBuffer;
use tch::TchError;

/// An exponential moving average of parameters and buffers (Polyak and Juditsky, 1992, in the form
/// of TensorFlow's `ExponentialMovingAverage`): after each applied update
/// `average += (1 - d) * (value - average)`, where `d` is the smaller of the decay and
/// `(1 + n) / (10 + n)` with `n` the updates before it, so that the initial weights are soon
/// forgotten.
pub(crate) struct WeightAverage {
    decay: f64,
    pub(crate) parameters: FlatBuffer,
    pub(crate) buffers: FlatBuffer,
}

impl WeightAverage {
    /// Initializes the average with the current values; `None` if the spec has no `ema_decay`.
    pub(crate) fn from_spec(
        spec: &OptimizerSpec,
        parameters: &FlatBuffer,
        buffers: &FlatBuffer,
    ) -> Result<Option<Self>, TchError> {
        let Some(decay) = spec.ema_decay else {
            return Ok(None);
        };
        let copy = |source: &FlatBuffer| {
            let copy = source.zeros_like();
            for (to, from) in copy.tensors().zip(source.tensors()) {
                to.shallow_clone().f_copy_(from)?;
            }
            Ok::<_, TchError>(copy)
        };
        Ok(Some(Self {
            decay,
            parameters: copy(parameters)?,
            buffers: copy(buffers)?,
        }))
    }

    /// Folds in the values after an optimizer update. `updates` is the number of earlier updates.
    pub(crate) fn update(
        &mut self,
        updates: u64,
        parameters: &FlatBuffer,
        buffers: &FlatBuffer,
    ) -> Result<(), TchError> {
        let n = updates as f64;
        let effective_decay = self.decay.min((1.0 + n) / (10.0 + n));
        for (average, values) in [(&self.parameters, parameters), (&self.buffers, buffers)] {
            for (average, values) in average.tensors().zip(values.tensors()) {
                let _ = average
                    .shallow_clone()
                    .f_lerp_(values, 1.0 - effective_decay)?;
            }
        }
        Ok(())
    }

    /// Swaps the average with the network's live values. A second call swaps them back.
    pub(crate) fn swap(&self, parameters: &FlatBuffer, buffers: &FlatBuffer) {
        // In place, so that layers keep their views.
        self.parameters.swap(parameters);
        self.buffers.swap(buffers);
    }
}
