//! What makes up for classes with uneven numbers of samples: weights for the loss, or epochs that take as many of each.

use convoy_common::ids::EpochIndex;
use convoy_common::order::{SampleOrder, hash_u64};

use crate::dataset::Dataset;
use crate::error::DataError;

/// The samples of each class.
fn by_class(split: &dyn Dataset) -> Result<Vec<Vec<u64>>, DataError> {
    let mut classes = vec![Vec::new(); split.classes() as usize];
    for index in 0..split.len() {
        if let Some(label) = split.label(index)? {
            classes[label as usize].push(index as u64);
        }
    }
    Ok(classes)
}

/// For each class the weight with which all classes count alike in sum: samples divided by classes and by the samples of the class, as
/// scikit-learn's `"balanced"`. 1 for classes without samples.
///
/// # Errors
/// If a sample can't be read.
pub fn balanced_weights(split: &dyn Dataset) -> Result<Vec<f32>, DataError> {
    let fair = split.len() as f64 / f64::from(split.classes());
    let weight = |samples: &Vec<u64>| match samples.len() {
        0 => 1.0,
        count => (fair / count as f64) as f32,
    };
    Ok(by_class(split)?.iter().map(weight).collect())
}

/// Epochs that are as long as the split, and take as many samples of every class that has some.
///
/// An epoch is a list of entries, and entry `n` of it is of class `n mod classes`. Each class goes through its samples in rounds, in another
/// order each time, and continues in the next epoch where it stopped: in the long run all samples of a class count alike.
#[derive(Debug)]
pub struct BalancedEpochs {
    classes: Vec<Vec<u64>>,
    entries: u64,
    seed: u64,
}

impl BalancedEpochs {
    /// Those of a job with this seed.
    ///
    /// # Errors
    /// If a sample can't be read.
    pub fn of(split: &dyn Dataset, seed: u64) -> Result<Self, DataError> {
        let mut classes = by_class(split)?;
        let unlabelled = split.len() - classes.iter().map(Vec::len).sum::<usize>();
        if unlabelled > 0 {
            return Err(DataError::Unlabelled { unlabelled });
        }
        classes.retain(|samples| !samples.is_empty());
        Ok(Self {
            classes,
            entries: split.len() as u64,
            seed,
        })
    }

    /// The sample that is entry `entry` of an epoch.
    pub(crate) fn sample(&self, epoch: EpochIndex, entry: u64) -> u64 {
        let classes = self.classes.len() as u64;
        let class = entry % classes;
        // Below the number of classes.
        let samples = &self.classes[class as usize];
        let of_epoch = (self.entries - class).div_ceil(classes);
        let before = u64::from(epoch.0) * of_epoch + entry / classes;
        let count = samples.len() as u64;
        let round = EpochIndex(u32::try_from(before / count).unwrap_or(u32::MAX));
        let order = SampleOrder::new(self.seed ^ hash_u64(class), round, count);
        samples[order.sample_at(before % count) as usize]
    }
}

#[cfg(test)]
mod tests {
    use crate::synthetic::write_idx_dataset;

    use super::*;

    #[test]
    fn rare_classes_weigh_as_much_more_as_they_are_rarer() {
        let folder = tempfile::tempdir().unwrap();
        // Classes 0 and 1 have two samples, class 2 one.
        let files = write_idx_dataset(folder.path(), 5, 5, 8, 3, 1).unwrap();
        let splits = crate::open(&files.data_spec(), Some(4)).unwrap();
        let weights = balanced_weights(&*splits.train).unwrap();
        assert_eq!(weights, [0.625, 0.625, 1.25, 1.0]);
    }

    #[test]
    fn balanced_epochs_take_every_class_as_often_and_every_sample_of_it() {
        let epochs = BalancedEpochs {
            classes: vec![(0..80).collect(), (80..90).collect(), vec![90]],
            entries: 91,
            seed: 7,
        };
        let mut taken = [0; 91];
        let mut firsts = Vec::new();
        for epoch in (0..8).map(EpochIndex) {
            let samples: Vec<u64> = (0..91).map(|entry| epochs.sample(epoch, entry)).collect();
            let of = |class: std::ops::Range<u64>| {
                let samples = samples.iter().filter(|sample| class.contains(sample));
                samples.count()
            };
            assert_eq!([of(0..80), of(80..90), of(90..91)], [31, 30, 30]);
            samples
                .iter()
                .for_each(|sample| taken[*sample as usize] += 1);
            firsts.push(samples[0]);
        }
        // 8 x 31 of 80 samples, 8 x 30 of 10.
        assert!(taken[..80].iter().all(|count| (3..=4).contains(count)));
        assert!(taken[80..90].iter().all(|count| *count == 24));
        firsts.dedup();
        assert!(firsts.len() > 4, "each epoch has others: {firsts:?}");
    }
}
