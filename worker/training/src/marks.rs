//! What a GPU counts of the own micro-batches. Nobody waits for it: the numbers are read once they are reduced.

use tch::{Kind, TchError, Tensor};

use crate::counts::{CONTROL_ELEMENTS, LOSS_LIMIT, LOSS_ONE, place};

/// Sums over the micro-batches of a step or an evaluation, in the order of `Counts::to_control`.
pub(crate) struct Marks(Tensor);

impl Marks {
    /// Where the scores are.
    pub(crate) fn new(device: tch::Device) -> Self {
        let elements = i64::try_from(CONTROL_ELEMENTS).unwrap_or(i64::MAX);
        Self(Tensor::zeros([elements], (Kind::Int64, device)))
    }

    /// Adds a micro-batch with these scores `[n, classes]` in f32, labels `[n]` and summed loss. Of equal scores the first is the answer, and a
    /// score that is no number is never the highest, as in [`crate::accuracy::Accuracy`].
    pub(crate) fn add(
        &mut self,
        scores: &Tensor,
        labels: &Tensor,
        loss: &Tensor,
    ) -> Result<(), TchError> {
        let lowest = f64::from(f32::MIN);
        let (best, answers) = scores
            .detach()
            .f_nan_to_num(f64::NEG_INFINITY, f64::INFINITY, f64::NEG_INFINITY)?
            .f_max_dim(1, false)?;
        let right = answers
            .f_eq_tensor(labels)?
            .f_logical_and(&best.f_ge(lowest)?)?;
        let _ = self.at(place::CORRECT).f_add_(&right.f_sum(Kind::Int64)?)?;
        self.add_loss(loss)
    }

    /// Adds the summed loss of a micro-batch.
    pub(crate) fn add_loss(&mut self, loss: &Tensor) -> Result<(), TchError> {
        let loss = loss.detach().f_to_kind(Kind::Double)?;
        self.add_not_finite(&loss.f_isfinite()?)?;
        let fixed = loss
            .f_nan_to_num(0.0, 0.0, 0.0)?
            .f_clamp(-LOSS_LIMIT, LOSS_LIMIT)?
            .f_mul_scalar(LOSS_ONE)?
            .f_round()?;
        let _ = self
            .at(place::LOSS)
            .f_add_(&fixed.f_to_kind(Kind::Int64)?)?;
        Ok(())
    }

    /// Counts a micro-batch if it left something that is not finite.
    pub(crate) fn add_not_finite(&mut self, is_finite: &Tensor) -> Result<(), TchError> {
        let not = is_finite.f_logical_not()?.f_to_kind(Kind::Int64)?;
        let _ = self.at(place::NOT_FINITE).f_add_(&not)?;
        Ok(())
    }

    /// Adds all to the counts of a step.
    pub(crate) fn add_to(&self, control: &Tensor) -> Result<(), TchError> {
        let _ = control.shallow_clone().f_add_(&self.0)?;
        Ok(())
    }

    /// Begins anew: also after what was cut off, and will be counted again.
    pub(crate) fn clear(&mut self) -> Result<(), TchError> {
        let _ = self.0.f_zero_()?;
        Ok(())
    }

    fn at(&self, place: usize) -> Tensor {
        self.0.select(0, i64::try_from(place).unwrap_or(i64::MAX))
    }
}

#[cfg(test)]
mod tests {
    use tch::Device;

    use super::*;
    use crate::accuracy::Accuracy;
    use crate::counts::Counts;
    use crate::tests::labelled_batch;

    #[test]
    fn numbers_are_those_that_are_counted_on_the_host() {
        let (inf, nan) = (f32::INFINITY, f32::NAN);
        let scores = [
            0.1, 0.9, 0.0, 3.0, -1.0, 2.0, 1.0, 1.0, 0.5, nan, 1.0, 0.0, nan, nan, nan, inf, 0.0,
            -inf,
        ];
        let labels = [1, 2, 0, 1, 0, 0];
        let scores = Tensor::from_slice(&scores).view([6, 3]);
        let mut marks = Marks::new(Device::Cpu);
        let mut counts = Counts::default();
        for loss in [1.5, 2.5e-6, 1e12, -1e12, f64::NAN, f64::INFINITY] {
            let loss = Tensor::from(loss);
            marks
                .add(&scores, &Tensor::from_slice(&labels), &loss)
                .unwrap();
            let correct = Accuracy::new(3).correct(&scores, &labels).unwrap();
            assert_eq!(correct, 4);
            counts
                .add(&labelled_batch(&labels), correct, &loss)
                .unwrap();
        }
        let mut expected = counts.to_control();
        expected[0] = 0;
        let control = Tensor::zeros([8], (Kind::Int64, Device::Cpu));
        marks.add_to(&control).unwrap();
        marks.clear().unwrap();
        marks.add_to(&control).unwrap();
        assert_eq!(Vec::<i64>::try_from(control).unwrap(), expected);
    }
}
