//! Two remedies for class imbalance: loss weights, or epochs that sample every class equally often.

use convoy_common::ids::EpochIndex;
use convoy_common::order::{SampleOrder, hash_u64};

use crate::dataset::Dataset;
use crate::error::DataError;
use crate::images::error::invalid;

/// The sample indexes of each class.
fn by_class(split: &dyn Dataset) -> Result<Vec<Vec<u64>>, DataError> {
    let mut classes = vec![Vec::new(); split.classes() as usize];
    for index in 0..split.len() {
        if let Some(label) = split.label(index)? {
            classes[label as usize].push(index as u64);
        }
    }
    Ok(classes)
}

/// Loss weights that make all classes contribute equally: `samples / (classes * class samples)`, as
/// scikit-learn's `"balanced"`. Empty classes get 1.
///
/// # Errors
/// If a sample can't be read.
pub fn balanced_weights(split: &dyn Dataset) -> Result<Vec<f32>, DataError> {
    let mean_class_size = split.len() as f64 / f64::from(split.classes());
    let weight = |samples: &Vec<u64>| match samples.len() {
        0 => 1.0,
        count => (mean_class_size / count as f64) as f32,
    };
    Ok(by_class(split)?.iter().map(weight).collect())
}

/// Class-balanced sampling: each epoch is as long as the split, and has equally many samples of
/// every non-empty class.
///
/// Entry `n` of an epoch belongs to class `n mod classes`. Each class cycles through its samples,
/// reshuffled on every pass and continuing across epochs, so in the long run its samples are used
/// equally often.
#[derive(Debug)]
pub struct BalancedEpochs {
    classes: Vec<Vec<u64>>,
    entries: u64,
    seed: u64,
}

impl BalancedEpochs {
    /// Groups the samples of `split` by class. `seed` is the job's seed.
    ///
    /// # Errors
    /// If a sample can't be read.
    pub fn new(split: &dyn Dataset, seed: u64) -> Result<Self, DataError> {
        let mut classes = by_class(split)?;
        let unlabelled = split.len() - classes.iter().map(Vec::len).sum::<usize>();
        if unlabelled > 0 {
            let error = invalid(format!(
                "training.balance_classes = \"sampling\" needs a class for every sample, but \
                 {unlabelled} have none"
            ));
            return Err(error
                .hint("label them, or remove training.balance_classes")
                .into());
        }
        classes.retain(|samples| !samples.is_empty());
        Ok(Self {
            classes,
            entries: split.len() as u64,
            seed,
        })
    }

    /// The sample index for an entry of an epoch.
    pub(crate) fn sample(&self, epoch: EpochIndex, entry: u64) -> u64 {
        let classes = self.classes.len() as u64;
        // The entry's class, and how many entries of each epoch belong to that class.
        let class = entry % classes;
        let samples = &self.classes[class as usize];
        let entries_per_epoch = (self.entries - class).div_ceil(classes);
        // How many samples of this class were drawn before this entry, over all epochs.
        let drawn = u64::from(epoch.0) * entries_per_epoch + entry / classes;
        let count = samples.len() as u64;
        let pass = EpochIndex(u32::try_from(drawn / count).unwrap_or(u32::MAX));
        let order = SampleOrder::new(self.seed ^ hash_u64(class), pass, count);
        samples[order.sample_at(drawn % count) as usize]
    }
}

#[cfg(test)]
mod tests {
    use crate::synthetic::write_idx_dataset;

    use super::*;

    #[test]
    fn class_weights_are_inversely_proportional_to_frequency() {
        let folder = tempfile::tempdir().unwrap();
        // Classes 0 and 1 have two samples, class 2 one.
        let files = write_idx_dataset(folder.path(), 5, 5, 8, 3, 1).unwrap();
        let splits = crate::open(&files.data_spec(), Some(4)).unwrap();
        let weights = balanced_weights(&*splits.train).unwrap();
        assert_eq!(weights, [0.625, 0.625, 1.25, 1.0]);
    }

    #[test]
    fn balanced_epochs_use_classes_and_their_samples_equally_often() {
        let epochs = BalancedEpochs {
            classes: vec![(0..80).collect(), (80..90).collect(), vec![90]],
            entries: 91,
            seed: 7,
        };
        let mut use_counts = [0; 91];
        let mut first_samples = Vec::new();
        for epoch in (0..8).map(EpochIndex) {
            let samples: Vec<u64> = (0..91).map(|entry| epochs.sample(epoch, entry)).collect();
            let count_in = |class: std::ops::Range<u64>| {
                let samples = samples.iter().filter(|sample| class.contains(sample));
                samples.count()
            };
            assert_eq!(
                [count_in(0..80), count_in(80..90), count_in(90..91)],
                [31, 30, 30]
            );
            samples
                .iter()
                .for_each(|sample| use_counts[*sample as usize] += 1);
            first_samples.push(samples[0]);
        }
        // Over 8 epochs, class 0 has 8 x 31 draws from 80 samples, and class 1 has 8 x 30 from 10.
        assert!(use_counts[..80].iter().all(|count| (3..=4).contains(count)));
        assert!(use_counts[80..90].iter().all(|count| *count == 24));
        first_samples.dedup();
        assert!(
            first_samples.len() > 4,
            "each epoch has others: {first_samples:?}"
        );
    }
}
