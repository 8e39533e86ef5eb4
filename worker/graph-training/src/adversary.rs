//! Adversarial training by the fast gradient sign method (Goodfellow et al., "Explaining and
//! Harnessing Adversarial Examples", 2015). Each training image is replaced with a slightly
//! perturbed one that raises the loss.

use tch::{Device, TchError, Tensor};

/// The perturbation size and the valid pixel range, per channel and in normalised units.
pub(crate) struct Adversary {
    step: Tensor,
    black: Tensor,
    white: Tensor,
}

impl Adversary {
    /// `epsilon` is a fraction of the range from black to white. `mean` and `std` are the images'
    /// normalisation constants.
    pub(crate) fn new(
        epsilon: f64,
        mean: &[f32],
        std: &[f32],
        device: Device,
    ) -> Result<Self, TchError> {
        // Builds a `[channels, 1, 1]` tensor of `value(mean) / std`. A pixel p in 0..1 is
        // normalised to `(p - mean) / std`, so black is p = 0 and white is p = 1.
        let by_channel = |value: &dyn Fn(f32) -> f32| {
            let values: Vec<f32> = mean
                .iter()
                .zip(std)
                .map(|(mean, std)| value(*mean) / std)
                .collect();
            Tensor::f_from_slice(&values)?
                .f_view([-1, 1, 1])?
                .f_to_device(device)
        };
        Ok(Self {
            step: by_channel(&|_| epsilon as f32)?,
            black: by_channel(&|mean| -mean)?,
            white: by_channel(&|mean| 1.0 - mean)?,
        })
    }

    /// Returns the images with each value moved in the direction that increases `loss`. Does not
    /// affect parameter gradients.
    pub(crate) fn attack(&self, images: &Tensor, loss: &Tensor) -> Result<Tensor, TchError> {
        let gradients = Tensor::f_run_backward(&[loss], &[images], false, false)?;
        let perturbed = images
            .f_detach()?
            .f_addcmul(&gradients[0].f_sign()?, &self.step)?;
        perturbed.f_clamp_tensor(Some(&self.black), Some(&self.white))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pixels_move_by_epsilon_to_a_higher_loss_and_stay_between_black_and_white() {
        let adversary = Adversary::new(0.125, &[0.5], &[0.25], Device::Cpu).unwrap();
        let images = Tensor::from_slice(&[0.0_f32, 0.0, 1.75, -2.0])
            .view([1, 1, 1, 4])
            .set_requires_grad(true);
        let loss = (&images * Tensor::from_slice(&[3.0_f32, -0.1, 1.0, -1.0])).sum(None);
        let perturbed = adversary.attack(&images, &loss).unwrap();
        assert_eq!(
            Vec::<f32>::try_from(perturbed.view(-1)).unwrap(),
            [0.5, -0.5, 2.0, -2.0]
        );
    }
}
