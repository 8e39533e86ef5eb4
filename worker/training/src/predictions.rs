//! Which classes are mistaken for which.

use tch::{Device, Kind, TchError, Tensor};

/// The table grows with the square: that of as many classes has 8 MB.
const MAX_CLASSES: u32 = 1_000;

/// A row for each class, with how many of its samples got which answer. Where the scores are, so that nobody waits for it.
pub(crate) struct Confusions {
    classes: i64,
    table: Tensor,
}

impl Confusions {
    /// None of too many classes.
    pub(crate) fn new(classes: u32, device: Device) -> Option<Self> {
        (classes <= MAX_CLASSES).then(|| {
            let classes = i64::from(classes);
            let table = Tensor::zeros([classes * classes], (Kind::Int64, device));
            Self { classes, table }
        })
    }

    pub(crate) fn clear(&mut self) -> Result<(), TchError> {
        let _ = self.table.f_zero_()?;
        Ok(())
    }

    /// Adds a micro-batch with these scores `[n, classes]` and labels `[n]`; images without a label don't count.
    pub(crate) fn add(&mut self, scores: &Tensor, labels: &Tensor) -> Result<(), TchError> {
        let answers = scores.f_argmax(1, false)?;
        let rows = labels.f_clamp_min(0)?.f_mul_scalar(self.classes)?;
        let counts = labels.f_ge(0)?.f_to_kind(Kind::Int64)?;
        let _ = self.table.f_put_(&rows.f_add(&answers)?, &counts, true)?;
        Ok(())
    }

    /// Row by row.
    pub(crate) fn counts(&self) -> Result<Vec<i64>, TchError> {
        Vec::try_from(&self.table.f_to_device(Device::Cpu)?)
    }
}

#[cfg(test)]
mod tests {
    use convoy_data::NO_LABEL;

    use super::*;

    #[test]
    fn answers_are_counted_by_class() {
        let mut confusions = Confusions::new(3, Device::Cpu).unwrap();
        let scores =
            Tensor::from_slice(&[0.1_f32, 0.9, 0.0, 3.0, -1.0, 2.0, 0.0, 1.0, 0.0]).view([3, 3]);
        for _ in 0..2 {
            confusions
                .add(&scores, &Tensor::from_slice(&[1_i64, 2, 2]))
                .unwrap();
        }
        let unknown = Tensor::from_slice(&[NO_LABEL; 3]);
        confusions.add(&scores, &unknown).unwrap();
        assert_eq!(confusions.counts().unwrap(), [0, 0, 0, 0, 2, 0, 2, 2, 0]);
        confusions.clear().unwrap();
        assert_eq!(confusions.counts().unwrap(), [0; 9]);
        assert!(Confusions::new(21_841, Device::Cpu).is_none());
    }
}
