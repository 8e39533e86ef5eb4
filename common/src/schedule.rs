//! Learning-rate schedules as a pure function of the step. Uses the `libm` crate, because platform
//! math libraries may differ in the last bit.

use std::f64::consts::PI;

use crate::spec::{JobSpec, ScheduleName};

/// Defaults of PyTorch's `OneCycleLR`: `pct_start`, `div_factor` and `final_div_factor`.
const ONE_CYCLE_RISE_FRACTION: f64 = 0.3;
const ONE_CYCLE_INITIAL_DIVISOR: f64 = 25.0;
const ONE_CYCLE_FINAL_DIVISOR: f64 = 1e4;

/// The learning rate of each step of a job.
#[derive(Clone, Debug, PartialEq)]
pub struct Schedule {
    /// The highest learning rate, and the one at the end of the warm-up.
    pub peak: f64,
    /// Steps of the linear warm-up from 0 (Goyal et al., "Accurate, Large Minibatch SGD", 2017,
    /// section 2.2); 0 for none.
    pub warmup_steps: u64,
    /// What follows the warm-up.
    pub curve: Curve,
}

/// How the learning rate changes after the warm-up.
#[derive(Clone, Debug, PartialEq)]
pub enum Curve {
    Constant,
    /// Cosine decay from the end of the warm-up to the end of the job (Loshchilov and Hutter, SGDR,
    /// 2017, equation 5, without restarts).
    Cosine {
        /// Steps of the whole job.
        total_steps: u64,
        /// The last learning rate as a fraction of the peak, 0 to 1.
        final_factor: f64,
    },
    /// PyTorch's `MultiStepLR`.
    Step {
        /// Steps at which the rate is multiplied by `gamma`; ascending, counted from the start of
        /// the job.
        milestones: Vec<u64>,
        gamma: f64,
    },
    /// A cosine rise and fall over the whole job (Smith and Topin, "Super-Convergence", 2017).
    /// Matches PyTorch's default `OneCycleLR`, except that momentum is constant. The rise replaces
    /// the warm-up.
    OneCycle {
        /// Steps of the whole job.
        total_steps: u64,
    },
}

impl Schedule {
    /// Builds a job's schedule. Fractional epochs in the spec are rounded to the nearest step.
    #[must_use]
    pub fn from_spec(spec: &JobSpec, steps_per_epoch: u64) -> Self {
        let total_steps = spec.training.total_steps(steps_per_epoch);
        let steps = |epochs: f64| (epochs * steps_per_epoch as f64).round() as u64;
        let curve = match spec.schedule.name {
            ScheduleName::Constant => Curve::Constant,
            ScheduleName::Cosine => Curve::Cosine {
                total_steps,
                final_factor: spec.schedule.final_factor,
            },
            ScheduleName::Step => Curve::Step {
                milestones: spec
                    .schedule
                    .milestones
                    .iter()
                    .map(|epochs| steps(*epochs))
                    .collect(),
                gamma: spec.schedule.gamma(),
            },
            ScheduleName::OneCycle => Curve::OneCycle { total_steps },
        };
        Self {
            peak: spec.peak_learning_rate(),
            warmup_steps: steps(spec.schedule.warmup_epochs),
            curve,
        }
    }

    /// The learning rate at the zero-based `step`. Constant after the job's last step.
    #[must_use]
    pub fn at(&self, step: u64) -> f64 {
        if step < self.warmup_steps {
            return self.peak * (step + 1) as f64 / self.warmup_steps as f64;
        }
        match &self.curve {
            Curve::Constant => self.peak,
            Curve::Cosine {
                total_steps,
                final_factor,
            } => {
                let decay_steps = total_steps.saturating_sub(self.warmup_steps).max(1);
                let progress = ((step - self.warmup_steps) as f64 / decay_steps as f64).min(1.0);
                let cosine = 0.5 * (1.0 + libm::cos(PI * progress));
                self.peak * (final_factor + (1.0 - final_factor) * cosine)
            }
            // Multiply repeatedly, as PyTorch does; a power would round differently.
            Curve::Step { milestones, gamma } => milestones
                .iter()
                .take_while(|milestone| **milestone <= step)
                .fold(self.peak, |rate, _| rate * gamma),
            Curve::OneCycle { total_steps } => one_cycle(self.peak, *total_steps, step),
        }
    }
}

/// The two phases of `OneCycleLR`. Their boundary may fall between two steps.
fn one_cycle(peak: f64, total_steps: u64, step: u64) -> f64 {
    let initial_rate = peak / ONE_CYCLE_INITIAL_DIVISOR;
    let final_rate = initial_rate / ONE_CYCLE_FINAL_DIVISOR;
    // Both ends are zero-based step indexes, hence the -1.
    let rise_end = ONE_CYCLE_RISE_FRACTION * total_steps as f64 - 1.0;
    let fall_end = total_steps as f64 - 1.0;
    let clamped_step = (step as f64).min(fall_end);
    if clamped_step <= rise_end {
        cosine_anneal(initial_rate, peak, clamped_step / rise_end)
    } else {
        cosine_anneal(
            peak,
            final_rate,
            (clamped_step - rise_end) / (fall_end - rise_end),
        )
    }
}

/// Interpolates from `start` to `end` along a half cosine as `progress` goes from 0 to 1.
fn cosine_anneal(start: f64, end: f64, progress: f64) -> f64 {
    end + (start - end) / 2.0 * (libm::cos(PI * progress) + 1.0)
}

#[cfg(test)]
mod tests;
