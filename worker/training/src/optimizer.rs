//! From reduced gradients to new parameters, over flat memory.
//!
//! Everything here is computed from reduced data and from the number of applied updates alone, so that all members get the
//! same bits.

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
pub(crate) use self::segments::Segment;
use self::segments::Treatment;
use crate::buckets::within;

/// PyTorch's `clip_grad_norm_` adds it to the divisor.
const CLIP_EPSILON: f64 = 1e-6;

/// An optimizer and its state, which lies in flat memory like the parameters'.
pub(crate) struct Optimizer {
    spec: OptimizerSpec,
    schedule: Schedule,
    segments: Vec<Segment>,
    /// Those of the last layer.
    head: Vec<Segment>,
    /// Before this step only the last layer is updated.
    frozen_until: StepIndex,
    method: Method,
}

enum Method {
    Sgd {
        groups: Vec<Group>,
        /// Present if there is momentum.
        velocity: Option<FlatBuffer>,
    },
    AdamW {
        groups: Vec<Group>,
        /// Running means of the gradients and of their squares.
        means: FlatBuffer,
        squares: FlatBuffer,
    },
    Lars {
        velocity: FlatBuffer,
    },
}

/// Parameters on one device that are updated alike.
struct Group {
    treatment: Treatment,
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
    /// An optimizer of `parameters`, whose `segments` are in the order of memory; `gradients` has the same layout.
    pub(crate) fn new(
        spec: OptimizerSpec,
        schedule: Schedule,
        parameters: &FlatBuffer,
        gradients: &FlatBuffer,
        segments: Vec<Segment>,
    ) -> Result<Self, TorchError> {
        let state = || parameters.zeros_like();
        let groups = |states: &[&FlatBuffer]| -> Result<Vec<Group>, TorchError> {
            let mut groups = Vec::new();
            for (treatment, runs) in segments::groups(&spec, &segments, parameters.len()) {
                let by_device = parameters
                    .ranges()
                    .map(|piece| Vec::from_iter(within(runs.clone(), piece)));
                for runs in by_device.filter(|runs| !runs.is_empty()) {
                    let update = FusedUpdate::new(parameters, gradients, states, &runs)?;
                    groups.push(Group { treatment, update });
                }
            }
            Ok(groups)
        };
        let method = match spec.name {
            OptimizerName::Sgd => {
                let velocity = (spec.momentum > 0.0).then(state);
                let states: Vec<&FlatBuffer> = velocity.iter().collect();
                Method::Sgd {
                    groups: groups(&states)?,
                    velocity,
                }
            }
            OptimizerName::AdamW => {
                let (means, squares) = (state(), state());
                Method::AdamW {
                    groups: groups(&[&means, &squares])?,
                    means,
                    squares,
                }
            }
            OptimizerName::Lars => Method::Lars { velocity: state() },
        };
        let head = segments.iter().filter(|segment| segment.is_head);
        Ok(Self {
            spec,
            schedule,
            head: head.cloned().collect(),
            segments,
            frozen_until: StepIndex(0),
            method,
        })
    }

    /// Has only the last layer updated before this step.
    pub(crate) fn freeze_until(&mut self, step: StepIndex) {
        self.frozen_until = step;
    }

    /// One update from gradients that were multiplied by `factor`. They may be scaled in place.
    pub(crate) fn update(
        &mut self,
        time: UpdateTime,
        factor: f64,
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
        let is_trained = |group: &&mut Group| !is_frozen || group.treatment.is_head;
        let gradient_divisor = self.divisor(gradients, segments, factor)?;
        match &mut self.method {
            Method::Sgd { groups, .. } => {
                groups.iter_mut().filter(is_trained).try_for_each(|group| {
                    group.update.sgd(SgdStep {
                        learning_rate: learning_rate * group.treatment.rate_factor,
                        momentum: self.spec.momentum,
                        nesterov: self.spec.nesterov,
                        weight_decay: group.treatment.weight_decay,
                        gradient_divisor,
                    })
                })
            }
            Method::AdamW { groups, .. } => {
                groups.iter_mut().filter(is_trained).try_for_each(|group| {
                    // Means of what was frozen begin later.
                    let steps = match group.treatment.is_head {
                        true => u64::MAX,
                        false => time.step - self.frozen_until.0,
                    };
                    group.update.adamw(AdamWStep {
                        learning_rate: learning_rate * group.treatment.rate_factor,
                        betas: self.spec.betas(),
                        eps: self.spec.eps(),
                        weight_decay: group.treatment.weight_decay,
                        count: time.updates.min(steps) + 1,
                        gradient_divisor,
                    })
                })
            }
            Method::Lars { velocity } => {
                let step = LarsStep {
                    learning_rate,
                    momentum: self.spec.momentum,
                    trust_coefficient: self.spec.trust_coefficient(),
                    gradient_factor: 1.0 / gradient_divisor,
                };
                let treatment = |segment: &Segment| Treatment::of(&self.spec, segment);
                if parameters.device_type().is_gpu() {
                    let memories = [&*parameters, &*gradients, &*velocity];
                    for piece in parameters.ranges() {
                        let before = |end| segments.partition_point(|one| one.range.start < end);
                        let own = &segments[before(piece.start)..before(piece.end)];
                        lars::update_on_gpu(step, own, treatment, memories).map_err(refused)?;
                    }
                    return Ok(());
                }
                lars::update(step, segments, treatment, parameters, gradients, velocity);
                Ok(())
            }
        }
    }

    /// What gradients that were multiplied by `factor` are still to be divided by, to be
    /// unscaled and short enough.
    fn divisor(
        &self,
        gradients: &FlatBuffer,
        segments: &[Segment],
        factor: f64,
    ) -> Result<f64, TorchError> {
        let Some(limit) = self.spec.clip_norm else {
            return Ok(factor);
        };
        if gradients.device_type().is_gpu() {
            norm::clip_on_gpu(gradients, segments, factor, limit).map_err(refused)?;
            return Ok(1.0);
        }
        Ok(factor * clip_divisor(norm::global(gradients, segments) / factor, limit))
    }

    /// Name and memory of each value that the optimizer keeps per parameter; PyTorch's names where it has them.
    pub(crate) fn states(&self) -> impl Iterator<Item = (&'static str, &FlatBuffer)> {
        let states = match &self.method {
            Method::Sgd { velocity, .. } => [velocity.as_ref().map(|v| ("momentum", v)), None],
            Method::AdamW { means, squares, .. } => {
                [Some(("exp_avg", means)), Some(("exp_avg_sq", squares))]
            }
            Method::Lars { velocity } => [Some(("momentum", velocity)), None],
        };
        states.into_iter().flatten()
    }
}

fn refused(error: TchError) -> TorchError {
    TorchError {
        operation: "update the parameters",
        message: error.to_string(),
    }
}

/// What gradients of this norm are divided by: the inverse of the factor of `torch.nn.utils.clip_grad_norm_`.
fn clip_divisor(norm: f64, limit: f64) -> f64 {
    ((norm + CLIP_EPSILON) / limit).max(1.0)
}
