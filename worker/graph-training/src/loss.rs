//! Classification losses, computed as sums over the samples of a micro-batch.

use convoy_common::spec::{LossName, TrainingSpec};
use convoy_data::NO_LABEL;
use tch::{Device, Kind, Reduction, TchError, Tensor};

use crate::mixing::MixRatio;
use crate::model::Model;
use crate::trainer_spec::TrainerSpec;

/// The lower bound of `1 - p` in the focal loss.
const MIN_ERROR_PROBABILITY: f64 = 1e-7;

/// The per-sample loss, computed from logits `[classes]` (f32) and a label (i64).
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum LossFunction {
    /// As `torch.nn.CrossEntropyLoss`.
    CrossEntropy {
        /// Share of the target probability spread over all classes.
        label_smoothing: f64,
    },
    /// Cross-entropy times `(1 - p)^gamma`, where `p` is the probability that the network gives the
    /// label (Lin et al., 2017).
    Focal {
        /// 0 is cross-entropy.
        gamma: f64,
    },
    /// `(1 - p^q) / q` (Zhang and Sabuncu, 2018).
    Generalized {
        /// Above 0; the smaller, the closer to cross-entropy.
        q: f64,
    },
}

impl LossFunction {
    #[must_use]
    pub fn from_spec(spec: &TrainingSpec) -> Self {
        match spec.loss {
            LossName::CrossEntropy => Self::CrossEntropy {
                label_smoothing: spec.label_smoothing,
            },
            LossName::Focal => Self::Focal {
                gamma: spec.focal_gamma(),
            },
            LossName::GeneralizedCrossEntropy => Self::Generalized { q: spec.gce_q() },
        }
    }
}

/// The sum of a [`LossFunction`] over samples.
///
/// The step divides the sum by the number of samples in its whole batch. With class weights,
/// PyTorch divides by the sum of the samples' weights instead, but no worker knows all labels of a
/// batch. The two agree on average if the weights have a mean of 1 over the dataset.
pub(crate) struct Loss {
    function: LossFunction,
    /// One weight per class. With label smoothing each class's part of the target has its own
    /// weight, as in PyTorch.
    class_weights: Option<Tensor>,
}

impl Loss {
    pub(crate) fn from_spec(spec: &TrainerSpec) -> Result<Self, TchError> {
        Self::new(spec.loss, &spec.class_weights, spec.device_type.device())
    }

    /// Empty `class_weights` weight all classes equally.
    fn new(
        function: LossFunction,
        class_weights: &[f32],
        device: Device,
    ) -> Result<Self, TchError> {
        let class_weights = if class_weights.is_empty() {
            None
        } else {
            Some(Tensor::f_from_slice(class_weights)?.f_to_device(device)?)
        };
        Ok(Self {
            function,
            class_weights,
        })
    }

    /// Computes the model's custom loss if it has one, otherwise the spec's loss on the first
    /// target. For mixed images, the losses of both labels are weighted by the mixing ratio.
    pub(crate) fn total(
        &self,
        model: Option<&Model>,
        outputs: &Tensor,
        targets: &[Tensor],
        mix_ratio: Option<MixRatio>,
    ) -> Result<Tensor, TchError> {
        let sum = |targets: &[Tensor]| {
            let loss = model.and_then(|model| model.loss(outputs, targets));
            loss.unwrap_or_else(|| self.sum(outputs, &targets[0]))
        };
        let loss = sum(targets)?;
        let Some(MixRatio { lambda }) = mix_ratio else {
            return Ok(loss);
        };
        // Each image was mixed with its counterpart in the reversed batch.
        let partner_loss = sum(&[targets[0].f_flip([0])?])?;
        loss.f_mul_scalar(lambda)?
            .f_add(&partner_loss.f_mul_scalar(1.0 - lambda)?)
    }

    fn sum(&self, logits: &Tensor, labels: &Tensor) -> Result<Tensor, TchError> {
        let weights = self.class_weights.as_ref();
        let per_sample = match self.function {
            LossFunction::CrossEntropy { label_smoothing } => {
                let sum = Reduction::Sum;
                return logits.f_cross_entropy_loss(
                    labels,
                    weights,
                    sum,
                    NO_LABEL,
                    label_smoothing,
                );
            }
            LossFunction::Focal { gamma } => {
                let entropy = per_sample_cross_entropy(logits, labels)?;
                let p_correct = entropy.f_neg()?.f_exp()?;
                // Clamp, because for `gamma < 1` the power is not differentiable at 0.
                let p_wrong = p_correct
                    .f_neg()?
                    .f_add_scalar(1.0)?
                    .f_clamp_min(MIN_ERROR_PROBABILITY)?;
                p_wrong.f_pow_tensor_scalar(gamma)?.f_mul(&entropy)?
            }
            LossFunction::Generalized { q } => {
                let entropy = per_sample_cross_entropy(logits, labels)?;
                let power = entropy.f_mul_scalar(-q)?.f_exp()?;
                power.f_neg()?.f_add_scalar(1.0)?.f_div_scalar(q)?
            }
        };
        let per_sample = match weights {
            // Unlabelled samples have zero loss, so they may use the weight of class 0.
            Some(weights) => {
                per_sample.f_mul(&weights.f_index_select(0, &labels.f_clamp_min(0)?)?)?
            }
            None => per_sample,
        };
        per_sample.f_sum(Kind::Float)
    }
}

/// Cross-entropy of each sample; 0 without a label.
fn per_sample_cross_entropy(logits: &Tensor, labels: &Tensor) -> Result<Tensor, TchError> {
    logits.f_cross_entropy_loss(labels, None::<&Tensor>, Reduction::None, NO_LABEL, 0.0)
}

/// Summed cross-entropy without smoothing or class weights, so that it is comparable between jobs.
pub(crate) fn evaluation_loss(logits: &Tensor, labels: &Tensor) -> Result<Tensor, TchError> {
    logits.f_cross_entropy_loss(labels, None::<&Tensor>, Reduction::Sum, NO_LABEL, 0.0)
}

#[cfg(test)]
mod tests {
    use super::*;

    const FOCAL: [f64; 2] = [0.412_350_48, 1.209_319_47];
    const GENERALIZED: [f64; 2] = [0.942_159_12, 2.271_399_50];
    const EXPECTED: [f64; 4] = [1.243_254_18, 1.403_254_27, 3.126_484_39, 3.256_990_67];

    fn logits() -> Tensor {
        Tensor::from_slice(&[2.0f32, -1.0, 0.5, 0.1, 0.2, 0.3]).view([2, 3])
    }

    /// ```python
    /// s = torch.tensor([[2.0, -1.0, 0.5], [0.1, 0.2, 0.3]]); y = torch.tensor([0, 2]); w = torch.tensor([0.5, 1.0, 3.0])
    /// for weight, smoothing in ((None, 0.0), (None, 0.1), (w, 0.0), (w, 0.1)):
    ///     print(torch.nn.functional.cross_entropy(s, y, weight, reduction="sum", label_smoothing=smoothing).item())
    /// ```
    #[test]
    fn cross_entropy_matches_pytorch() {
        let weights = [0.5, 1.0, 3.0];
        let expected = [
            (&[][..], 0.0, EXPECTED[0]),
            (&[][..], 0.1, EXPECTED[1]),
            (&weights[..], 0.0, EXPECTED[2]),
            (&weights[..], 0.1, EXPECTED[3]),
        ];
        let labels = Tensor::from_slice(&[0i64, 2]);
        for (class_weights, smoothing, expected) in expected {
            let function = LossFunction::CrossEntropy {
                label_smoothing: smoothing,
            };
            let loss = Loss::new(function, class_weights, Device::Cpu).unwrap();
            let sum = loss.total(None, &logits(), &[labels.copy()], None).unwrap();
            let actual = sum.double_value(&[]);
            assert!(
                (actual - expected).abs() < 1e-6,
                "{actual} instead of {expected}"
            );
        }
        let evaluated = evaluation_loss(&logits(), &labels).unwrap();
        assert!((evaluated.double_value(&[]) - EXPECTED[0]).abs() < 1e-6);
    }

    /// ```python
    /// p = s.softmax(1)[[0, 1], y]; v = w[y]
    /// ((1 - p) ** 2 * -p.log()).sum(), ((1 - p) ** 2 * -p.log() * v).sum(), ((1 - p ** 0.7) / 0.7).sum(), ((1 - p ** 0.7) / 0.7 * v).sum()
    /// ```
    #[test]
    fn focal_and_generalized_losses_match_their_formulas() {
        let weights = [0.5, 1.0, 3.0];
        let focal = LossFunction::Focal { gamma: 2.0 };
        let generalized = LossFunction::Generalized { q: 0.7 };
        let expected = [
            (focal, &[][..], FOCAL[0]),
            (focal, &weights[..], FOCAL[1]),
            (generalized, &[][..], GENERALIZED[0]),
            (generalized, &weights[..], GENERALIZED[1]),
        ];
        for (function, class_weights, expected) in expected {
            let loss = Loss::new(function, class_weights, Device::Cpu).unwrap();
            let sum = |labels: &[i64]| {
                let logits = logits().set_requires_grad(true);
                let sum = loss.total(None, &logits, &[Tensor::from_slice(labels)], None);
                let sum = sum.unwrap();
                sum.backward();
                let gradient = Vec::<f32>::try_from(logits.grad().flatten(0, -1)).unwrap();
                (sum.double_value(&[]), gradient)
            };
            let (actual, _) = sum(&[0, 2]);
            assert!((actual - expected).abs() < 1e-6, "{function:?}: {actual}");
            let (single_label_loss, _) = sum(&[0, NO_LABEL]);
            assert!(
                single_label_loss < actual && single_label_loss > 0.0,
                "{function:?}"
            );
            assert_eq!(sum(&[NO_LABEL; 2]), (0.0, vec![0.0; 6]), "{function:?}");
        }
    }
}
