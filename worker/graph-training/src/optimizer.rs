//! The optimizers (SGD, AdamW, LARS), which update the flat parameter buffer from the all-reduced
//! gradients.
//!
//! Updates depend only on all-reduced data and the number of applied updates, so all workers
//! compute bitwise equal results.

mod lars;
mod norm;
mod segments;
#[cfg(test)]
mod tests;

use convoy_common::ids::StepIndex;
use convoy_common::schedule::Schedule;
use convoy_common::spec::{OptimizerName, OptimizerSpec};
use convoy_torch::{AdamWStep, FlatBuffer, FusedUpdate, SgdStep, TorchError};
use tch::TchError;

use self::lars::LarsStep;
use self::segments::GroupSettings;
pub(crate) use self::segments::Segment;
use convoy_step::buckets::clip_ranges;

/// Added to the norm, as in PyTorch's `clip_grad_norm_`.
const CLIP_EPSILON: f64 = 1e-6;

/// An optimizer and its state, which has the same flat layout as the parameters.
pub(crate) struct Optimizer {
    spec: OptimizerSpec,
    schedule: Schedule,
    /// One for each parameter tensor: its range in the flat buffer.
    segments: Vec<Segment>,
    /// The segments of the last layer.
    head: Vec<Segment>,
    /// Before this step only the last layer is updated.
    frozen_until: StepIndex,
    /// How many more steps were trained since `frozen_until` than the step numbers say.
    pub(crate) extra_steps: i64,
    algorithm: Algorithm,
}

enum Algorithm {
    Sgd {
        groups: Vec<ParamGroup>,
        /// Present if there is momentum.
        velocity: Option<FlatBuffer>,
    },
    AdamW {
        groups: Vec<ParamGroup>,
        /// Running means of the gradients and of their squares.
        means: FlatBuffer,
        squares: FlatBuffer,
    },
    Lars {
        velocity: FlatBuffer,
    },
}

/// Parameters on one device that share their settings.
struct ParamGroup {
    settings: GroupSettings,
    update: FusedUpdate,
}

/// When an update happens.
#[derive(Clone, Copy, Debug)]
pub(crate) struct UpdateTime {
    /// Steps of the job before this one; determines the learning rate.
    pub(crate) step: u64,
    /// Updates that were applied before this one.
    pub(crate) updates: u64,
}

impl Optimizer {
    /// `segments` must be in buffer order, and `gradients` must have the layout of `parameters`.
    pub(crate) fn new(
        spec: OptimizerSpec,
        schedule: Schedule,
        parameters: &FlatBuffer,
        gradients: &FlatBuffer,
        segments: Vec<Segment>,
    ) -> Result<Self, TorchError> {
        let state = || parameters.zeros_like();
        // Builds one fused update for each combination of settings and device.
        let groups = |states: &[&FlatBuffer]| -> Result<Vec<ParamGroup>, TorchError> {
            let mut groups = Vec::new();
            for (settings, ranges) in segments::groups(&spec, &segments, parameters.len()) {
                let by_device = parameters
                    .ranges()
                    .map(|piece| Vec::from_iter(clip_ranges(ranges.clone(), piece)));
                for ranges in by_device.filter(|ranges| !ranges.is_empty()) {
                    let update = FusedUpdate::new(parameters, gradients, states, &ranges)?;
                    groups.push(ParamGroup { settings, update });
                }
            }
            Ok(groups)
        };
        let algorithm = match spec.name {
            OptimizerName::Sgd => {
                let velocity = (spec.momentum > 0.0).then(state);
                let states: Vec<&FlatBuffer> = velocity.iter().collect();
                Algorithm::Sgd {
                    groups: groups(&states)?,
                    velocity,
                }
            }
            OptimizerName::AdamW => {
                let (means, squares) = (state(), state());
                Algorithm::AdamW {
                    groups: groups(&[&means, &squares])?,
                    means,
                    squares,
                }
            }
            OptimizerName::Lars => Algorithm::Lars { velocity: state() },
        };
        let head = segments.iter().filter(|segment| segment.is_head);
        Ok(Self {
            spec,
            schedule,
            head: head.cloned().collect(),
            segments,
            frozen_until: StepIndex(0),
            extra_steps: 0,
            algorithm,
        })
    }

    /// Restricts updates to the last layer before `step`.
    pub(crate) fn freeze_until(&mut self, step: StepIndex) {
        self.frozen_until = step;
    }

    /// Applies one update from gradients that were multiplied by `loss_scale`. May rescale them in
    /// place.
    pub(crate) fn update(
        &mut self,
        time: UpdateTime,
        loss_scale: f64,
        parameters: &mut FlatBuffer,
        gradients: &mut FlatBuffer,
    ) -> Result<(), TorchError> {
        let learning_rate = self.schedule.at(time.step);
        let is_frozen = time.step < self.frozen_until.0;
        let segments = if is_frozen {
            &self.head
        } else {
            &self.segments
        };
        let is_trained = |group: &&mut ParamGroup| !is_frozen || group.settings.is_head;
        let gradient_divisor = self.gradient_divisor(gradients, segments, loss_scale)?;
        match &mut self.algorithm {
            Algorithm::Sgd { groups, .. } => {
                groups.iter_mut().filter(is_trained).try_for_each(|group| {
                    group.update.sgd(SgdStep {
                        learning_rate: learning_rate * group.settings.rate_factor,
                        momentum: self.spec.momentum,
                        nesterov: self.spec.nesterov,
                        weight_decay: group.settings.weight_decay,
                        gradient_divisor,
                    })
                })
            }
            Algorithm::AdamW { groups, .. } => {
                groups.iter_mut().filter(is_trained).try_for_each(|group| {
                    // The backbone's moments start when it is unfrozen, so its bias correction
                    // counts from there.
                    let earlier_updates = match group.settings.is_head {
                        true => time.updates,
                        false => {
                            let steps = time.step - self.frozen_until.0;
                            time.updates
                                .min(steps.saturating_add_signed(self.extra_steps))
                        }
                    };
                    group.update.adamw(AdamWStep {
                        learning_rate: learning_rate * group.settings.rate_factor,
                        betas: self.spec.betas(),
                        eps: self.spec.eps(),
                        weight_decay: group.settings.weight_decay,
                        count: earlier_updates + 1,
                        gradient_divisor,
                    })
                })
            }
            Algorithm::Lars { velocity } => {
                let step = LarsStep {
                    learning_rate,
                    momentum: self.spec.momentum,
                    trust_coefficient: self.spec.trust_coefficient(),
                    gradient_factor: 1.0 / gradient_divisor,
                };
                let settings = |segment: &Segment| GroupSettings::from_spec(&self.spec, segment);
                if parameters.device_type().is_gpu() {
                    let buffers = [&*parameters, &*gradients, &*velocity];
                    return lars::update_on_gpus(step, segments, settings, buffers)
                        .map_err(update_error);
                }
                lars::update(step, segments, settings, parameters, gradients, velocity);
                Ok(())
            }
        }
    }

    /// Returns the divisor that unscales and clips the gradients. When clipping on a GPU, this
    /// divides them itself and returns 1.
    fn gradient_divisor(
        &self,
        gradients: &FlatBuffer,
        segments: &[Segment],
        loss_scale: f64,
    ) -> Result<f64, TorchError> {
        let Some(limit) = self.spec.clip_norm else {
            return Ok(loss_scale);
        };
        if gradients.device_type().is_gpu() {
            norm::clip_on_gpu(gradients, segments, loss_scale, limit).map_err(update_error)?;
            return Ok(1.0);
        }
        Ok(loss_scale * clip_divisor(norm::global_norm(gradients, segments) / loss_scale, limit))
    }

    /// The name and buffer of each per-parameter state, with PyTorch's names where it has them.
    pub(crate) fn states(&self) -> impl Iterator<Item = (&'static str, &FlatBuffer)> {
        let states = match &self.algorithm {
            Algorithm::Sgd { velocity, .. } => [velocity.as_ref().map(|v| ("momentum", v)), None],
            Algorithm::AdamW { means, squares, .. } => {
                [Some(("exp_avg", means)), Some(("exp_avg_sq", squares))]
            }
            Algorithm::Lars { velocity } => [Some(("momentum", velocity)), None],
        };
        states.into_iter().flatten()
    }
}

fn update_error(error: TchError) -> TorchError {
    TorchError {
        operation: "update the parameters",
        message: error.to_string(),
    }
}

/// The divisor that clips gradients of this norm: the inverse of the factor in
/// `torch.nn.utils.clip_grad_norm_`.
fn clip_divisor(norm: f64, limit: f64) -> f64 {
    ((norm + CLIP_EPSILON) / limit).max(1.0)
}
