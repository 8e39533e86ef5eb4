//! Dynamic loss scaling for f16 gradients, whose range is only 6e-8 to 65,504 (Micikevicius et al.,
//! "Mixed Precision Training", 2018, section 3.2).
//!
//! The scale is a power of two, so it adds no rounding to gradients within that range. If gradients
//! overflow, the step is recomputed from the same samples with a smaller scale, instead of being
//! skipped.

/// The scale doubles after this many steps without overflow, as in `torch.amp.GradScaler`.
const GROWTH_INTERVAL: u64 = 2_000;
const INITIAL_EXPONENT: u32 = 16;
const MAX_EXPONENT: u32 = 24;

/// The factor by which the loss is multiplied. It is part of the training state, and so identical
/// on all workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LossScale {
    /// The scale is `2^exponent`; `None` unless gradients are f16.
    exponent: Option<u32>,
    /// Steps since the scale last changed.
    steps: u64,
}

impl LossScale {
    pub fn new(is_enabled: bool) -> Self {
        Self {
            exponent: is_enabled.then_some(INITIAL_EXPONENT),
            steps: 0,
        }
    }

    pub fn factor(self) -> f64 {
        self.exponent
            .map_or(1.0, |exponent| f64::from(1u32 << exponent))
    }

    /// A quarter of the scale; `None` if scaling is off or already at 1, and so can't have caused
    /// the overflow.
    pub fn lowered(self) -> Option<Self> {
        let exponent = self.exponent.filter(|exponent| *exponent > 0)?;
        Some(Self {
            exponent: Some(exponent.saturating_sub(2)),
            steps: 0,
        })
    }

    /// The scale after a successfully applied step.
    pub fn after_step(self) -> Self {
        match self.exponent {
            Some(exponent) if self.steps + 1 >= GROWTH_INTERVAL => Self {
                exponent: Some((exponent + 1).min(MAX_EXPONENT)),
                steps: 0,
            },
            Some(_) => Self {
                steps: self.steps + 1,
                ..self
            },
            None => self,
        }
    }

    /// Packs exponent and step count into one integer; `None` if scaling is off.
    pub fn encode(self) -> Option<u64> {
        self.exponent
            .map(|exponent| u64::from(exponent) << 32 | self.steps)
    }

    /// The inverse of [`LossScale::encode`].
    pub fn restore(&mut self, encoded: u64) {
        if self.exponent.is_some() {
            let exponent = u32::try_from(encoded >> 32).unwrap_or(MAX_EXPONENT);
            self.exponent = Some(exponent.min(MAX_EXPONENT));
            self.steps = encoded & u64::from(u32::MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scale_falls_on_overflow_and_grows_after_the_interval() {
        let first = LossScale::new(true);
        assert_eq!(first.factor(), 65_536.0);
        let mut lower = first.lowered().unwrap();
        assert_eq!(lower.factor(), 16_384.0);
        for _ in 0..GROWTH_INTERVAL {
            lower = lower.after_step();
        }
        assert_eq!(lower.factor(), 32_768.0);
        let smallest = std::iter::successors(Some(first), |scale| scale.lowered()).last();
        assert_eq!(smallest.unwrap().factor(), 1.0, "then it is not the cause");
    }

    #[test]
    fn scale_round_trips_and_is_disabled_without_f16() {
        let scale = LossScale::new(true).after_step().after_step();
        let mut other = LossScale::new(true);
        other.restore(scale.encode().unwrap());
        assert_eq!(other, scale);
        let disabled = LossScale::new(false);
        assert_eq!((disabled.factor(), disabled.encode()), (1.0, None));
        assert!(disabled.lowered().is_none());
    }
}
