//! Inference with a trained model: predictions, and Grad-CAM heat maps that explain them.

use tch::{Kind, TchError, Tensor};

use super::{Model, Pass};
use crate::fields::Fields;
use crate::memory_format::channels_last;
use crate::metrics::MetricSums;

/// A model's predictions for a batch.
#[derive(Debug, Default)]
pub struct Inference {
    /// A row of [`Task::predictions`](convoy_common::task::Task::predictions) for each image.
    pub rows: Vec<f32>,
    /// The indexes of the images with non-finite outputs. `rows` may hide those, since an argmax of
    /// NaN is still a valid class.
    pub not_finite: Vec<usize>,
}

impl Model {
    /// Predicts a batch. `fields` holds the named inputs, followed by the targets if `metrics` is
    /// given.
    ///
    /// # Errors
    /// If libtorch rejects the shapes.
    pub fn predict(
        &self,
        images: &Tensor,
        fields: &[Vec<f32>],
        metrics: Option<&mut MetricSums>,
    ) -> Result<Inference, TchError> {
        let _no_grad = tch::no_grad_guard();
        let (outputs, targets) = self.infer(images, fields)?;
        if let Some(metrics) = metrics
            && let Some(sums) = self.metric_sums(&outputs, &targets)
        {
            metrics.add(&sums?)?;
        }
        // Check the maximum: it propagates NaN, but tolerates logits masked with minus infinity.
        let by_image = outputs.f_unsqueeze(-1)?.f_flatten(1, -1)?;
        let maxima = Vec::<f32>::try_from(by_image.f_amax([1].as_slice(), false)?)?;
        Ok(Inference {
            rows: Vec::try_from(self.predictions(&outputs)?)?,
            not_finite: Vec::from_iter(
                (0..maxima.len()).filter(|index| !maxima[*index].is_finite()),
            ),
        })
    }

    /// The raw outputs from which [`Model::predict`] derives its rows, flattened by sample.
    ///
    /// # Errors
    /// If libtorch rejects the shapes.
    pub fn outputs(&self, images: &Tensor, fields: &[Vec<f32>]) -> Result<Vec<f32>, TchError> {
        let _no_grad = tch::no_grad_guard();
        Vec::try_from(self.infer(images, fields)?.0.f_flatten(0, -1)?)
    }

    /// Switches inference to channels-last, the fastest format on CPUs, unless that would change
    /// results.
    ///
    /// # Errors
    /// If allocation fails.
    pub fn prefer_channels_last(&mut self) -> Result<(), TchError> {
        self.predicts_channels_last = self.allows_channels_last;
        match self.predicts_channels_last {
            true => self.registry.to_channels_last(),
            false => Ok(()),
        }
    }

    /// Returns `(outputs, targets)`.
    fn infer(
        &self,
        images: &Tensor,
        fields: &[Vec<f32>],
    ) -> Result<(Tensor, Vec<Tensor>), TchError> {
        let Fields { inputs, targets } = Fields::from_values(&self.task, fields, images.device())?;
        let images = match self.predicts_channels_last {
            true => channels_last(images)?,
            false => images.shallow_clone(),
        };
        Ok((self.forward(&images, &inputs, Pass::Evaluation)?, targets))
    }

    /// The flattened prediction rows, on the device of `outputs`.
    pub(crate) fn predictions(&self, outputs: &Tensor) -> Result<Tensor, TchError> {
        let width: usize = self.task.predictions.iter().map(|field| field.values).sum();
        if width == 0 {
            return outputs.f_new_empty([0], (Kind::Float, outputs.device()));
        }
        let rows = match &self.prediction {
            Some(prediction) => prediction.run(outputs, &[])?,
            None => outputs.shallow_clone(),
        };
        let samples = outputs.size().first().copied().unwrap_or_default();
        rows.f_reshape([samples * width as i64])
    }

    /// Computes Grad-CAM (Selvaraju et al., 2017) for the top class of one image: a value from 0 to
    /// 1 per pixel. Returns `None` if the network has no feature maps.
    ///
    /// # Errors
    /// If libtorch rejects the shapes.
    pub fn explain(&self, image: &Tensor) -> Result<Option<Vec<f32>>, TchError> {
        let Some((maps, logits)) = self.feature_maps(image)? else {
            return Ok(None);
        };
        let gradients = Tensor::f_run_backward(&[logits.f_max()?], &[&maps], false, false)?;
        // Weight each feature map by its mean gradient, and keep the positive part of their sum.
        let weights = gradients[0].f_mean_dim([2, 3].as_slice(), true, Kind::Float)?;
        let heat = maps
            .f_detach()?
            .f_mul(&weights)?
            .f_sum_dim_intlist(1, true, Kind::Float)?
            .f_relu()?;
        let heat = heat.f_upsample_bilinear2d(&image.size()[2..], false, None, None)?;
        let heat = heat.f_div(&heat.f_max()?.f_clamp_min(f64::from(f32::MIN_POSITIVE))?)?;
        Vec::try_from(heat.f_flatten(0, -1)?).map(Some)
    }

    /// Returns the network's last feature maps, and the logits computed from them with autograd.
    /// Maps of 1x1 show no location, so they are used only if there are no larger ones.
    fn feature_maps(&self, image: &Tensor) -> Result<Option<(Tensor, Tensor)>, TchError> {
        let mut selected = None;
        for &split in &self.poolings {
            let maps = tch::no_grad(|| self.evaluation.run_before(split, image))?;
            if let [_, _, rows, columns] = maps.size()[..] {
                selected = Some((split, maps));
                if rows * columns > 1 {
                    break;
                }
            }
        }
        let Some((split, maps)) = selected else {
            return Ok(None);
        };
        let maps = maps.f_detach()?.f_set_requires_grad(true)?;
        // A copy, since calls may change their arguments in place.
        let logits = self.evaluation.run_after(split, &maps.f_mul_scalar(1.0)?)?;
        Ok(Some((maps, logits)))
    }
}
