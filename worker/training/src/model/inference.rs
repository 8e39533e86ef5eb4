//! What a trained model says: predictions, and where in an image it found its answer.

use tch::{Kind, TchError, Tensor};

use super::{Model, Pass};
use crate::fields::Fields;
use crate::memory_format::channels_last;
use crate::metrics::MetricSums;

/// What a model makes of a batch.
#[derive(Debug, Default)]
pub struct Inference {
    /// A row of [`Task::predictions`](convoy_common::task::Task::predictions) for each image.
    pub rows: Vec<f32>,
    /// The images whose outputs are not finite, which a row of class indexes does not show.
    pub not_finite: Vec<usize>,
}

impl Model {
    /// `fields` holds the named inputs, and then the targets if `metrics` is to count the samples.
    ///
    /// # Errors
    /// If libtorch refuses the shapes.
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
        // A maximum keeps NaN, and allows logits that are masked with minus infinity.
        let by_image = outputs.f_unsqueeze(-1)?.f_flatten(1, -1)?;
        let maxima = Vec::<f32>::try_from(by_image.f_amax([1].as_slice(), false)?)?;
        Ok(Inference {
            rows: Vec::try_from(self.predictions(&outputs)?)?,
            not_finite: Vec::from_iter((0..maxima.len()).filter(|at| !maxima[*at].is_finite())),
        })
    }

    /// The outputs that [`Model::predict`] makes its rows of, one sample after the other.
    ///
    /// # Errors
    /// If libtorch refuses the shapes.
    pub fn outputs(&self, images: &Tensor, fields: &[Vec<f32>]) -> Result<Vec<f32>, TchError> {
        let _no_grad = tch::no_grad_guard();
        Vec::try_from(self.infer(images, fields)?.0.f_flatten(0, -1)?)
    }

    /// From now on it predicts in the memory format that is fastest on CPUs, if that changes no result.
    ///
    /// # Errors
    /// If there is no memory for that.
    pub fn prefer_channels_last(&mut self) -> Result<(), TchError> {
        self.predicts_channels_last = self.allows_channels_last;
        match self.predicts_channels_last {
            true => self.registry.to_channels_last(),
            false => Ok(()),
        }
    }

    /// Outputs and targets.
    fn infer(
        &self,
        images: &Tensor,
        fields: &[Vec<f32>],
    ) -> Result<(Tensor, Vec<Tensor>), TchError> {
        let Fields { inputs, targets } = Fields::of(&self.task, fields, images.device())?;
        let images = match self.predicts_channels_last {
            true => channels_last(images)?,
            false => images.shallow_clone(),
        };
        Ok((self.forward(&images, &inputs, Pass::Evaluation)?, targets))
    }

    /// The rows of predictions, one after the other, on the device of `outputs`.
    pub(crate) fn predictions(&self, outputs: &Tensor) -> Result<Tensor, TchError> {
        let width: usize = self.task.predictions.iter().map(|one| one.values).sum();
        let rows = match &self.prediction {
            _ if width == 0 => return outputs.f_new_empty([0], (Kind::Float, outputs.device())),
            Some(prediction) => prediction.run(outputs, &[])?,
            None => outputs.shallow_clone(),
        };
        let samples = outputs.size().first().copied().unwrap_or_default();
        rows.f_reshape([samples * width as i64])
    }

    /// Grad-CAM (Selvaraju et al., 2017) for the likeliest class of one image: from 0 to 1 for each pixel. None of a network without feature maps.
    ///
    /// # Errors
    /// If libtorch refuses the shapes.
    pub fn explain(&self, image: &Tensor) -> Result<Option<Vec<f32>>, TchError> {
        let Some((maps, scores)) = self.feature_maps(image)? else {
            return Ok(None);
        };
        let gradients = Tensor::f_run_backward(&[scores.f_max()?], &[&maps], false, false)?;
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

    /// The last feature maps of more than one pixel, or else of one, and the scores as a function
    /// of them.
    fn feature_maps(&self, image: &Tensor) -> Result<Option<(Tensor, Tensor)>, TchError> {
        let mut found = None;
        for &split in &self.poolings {
            let maps = tch::no_grad(|| self.evaluation.before(split, image))?;
            if let [_, _, rows, columns] = maps.size()[..] {
                found = Some((split, maps));
                if rows * columns > 1 {
                    break;
                }
            }
        }
        let Some((split, maps)) = found else {
            return Ok(None);
        };
        let maps = maps.f_detach()?.f_set_requires_grad(true)?;
        // A copy, since calls may change their arguments in place.
        let scores = self.evaluation.after(split, &maps.f_mul_scalar(1.0)?)?;
        Ok(Some((maps, scores)))
    }
}
