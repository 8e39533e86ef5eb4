//! What a trained model says: predictions, and where in an image it found its answer.

use tch::{Device, Kind, TchError, Tensor};

use super::{Model, Pass};
use crate::fields::Fields;

impl Model {
    /// A row of [`Task::predictions`](convoy_common::task::Task::predictions) for each sample, from images and the values of named inputs.
    ///
    /// # Errors
    /// If libtorch refuses the shapes.
    pub fn predict(&self, images: &Tensor, fields: &[Vec<f32>]) -> Result<Vec<f32>, TchError> {
        let Fields { inputs, .. } = Fields::of(self.task(), fields, images.device())?;
        tch::no_grad(|| self.predictions(&self.outputs(images, &inputs, Pass::Evaluation)?))
    }

    pub(crate) fn predictions(&self, outputs: &Tensor) -> Result<Vec<f32>, TchError> {
        let Some((task, rows)) = self.task().zip(self.network.predictions(outputs)) else {
            return Ok(Vec::new());
        };
        let width: usize = task.predictions.iter().map(|one| one.values).sum();
        let samples = outputs.size().first().copied().unwrap_or_default();
        Vec::try_from(
            rows?
                .f_to_device(Device::Cpu)?
                .f_reshape([samples * width as i64])?,
        )
    }

    /// Grad-CAM (Selvaraju et al., 2017) for the likeliest class of one image: from 0 to 1 for each pixel. None of a network without feature maps.
    ///
    /// # Errors
    /// If libtorch refuses the shapes.
    pub fn explain(&self, image: &Tensor) -> Result<Option<Vec<f32>>, TchError> {
        let Some((maps, scores)) = self.network.maps(image)? else {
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
}

/// Feature maps that autograd follows from here on.
pub(super) fn watched(maps: impl FnOnce() -> Result<Tensor, TchError>) -> Result<Tensor, TchError> {
    tch::no_grad(maps)?.f_detach()?.f_set_requires_grad(true)
}
