//! Augmentation, batch and optimizer that suit what is trained.

use crate::shards::{BASE_BATCH, Workers};

/// What a spec is sized for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sizing {
    pub(super) workers: Workers,
    /// The lower end of a range of workers.
    pub(super) min: Option<u32>,
    /// Of the training split.
    pub(super) samples: u64,
}

/// What is trained.
#[derive(Clone, Copy)]
pub(super) enum Recipe {
    LastLayer,
    Classifier,
    /// The same on images with more than 8 bits or other bands, whose colours can't be changed.
    FloatClassifier,
    /// A network with named inputs or targets, of which nobody knows which changes they bear.
    Task,
}

impl Recipe {
    pub(super) fn for_floats(self) -> Self {
        match self {
            Self::Classifier => Self::FloatClassifier,
            Self::LastLayer | Self::FloatClassifier | Self::Task => self,
        }
    }

    pub(super) fn augment(self) -> &'static str {
        match self {
            Self::Task => {
                "# augment = { flip = true, random_resized_crop = [0.5, 1.0] }   # masks and boxes follow"
            }
            Self::LastLayer => {
                "# augment = { preset = \"fine_tuning\" }   # when all layers are trained"
            }
            Self::FloatClassifier => {
                "augment = { flip = true, random_resized_crop = [0.5, 1.0] }   # random changes to training images"
            }
            Self::Classifier => {
                "augment = { preset = \"scratch\" }        # random changes to training images"
            }
        }
    }

    /// The tables from `[training]` on, for these workers and so many training samples.
    pub(super) fn training(self, sized_for: Option<Sizing>) -> String {
        let (mut batch, mut keys, mut tables) = (BASE_BATCH, String::new(), String::new());
        if let Some(Sizing {
            workers,
            min,
            samples,
        }) = sized_for
        {
            let shards = workers.count;
            batch = workers.suitable_batch(samples, matches!(self, Self::Task));
            keys = format!(
                "\ndata_shards = {shards}   # the most workers that the job can have; BatchNorm sees one shard"
            );
            if workers.on_gpus {
                keys += "\nprecision = \"bf16\"   # \"f16\" on GPUs before Ampere, such as the T4";
            }
            if batch > BASE_BATCH {
                tables += "\n[schedule]\nwarmup_epochs = 1\n";
            }
            let min = min.map_or_else(String::new, |min| format!("min_workers = {min}\n"));
            tables += &format!("\n[elastic]\n{min}max_workers = {shards}\n");
        }
        // By the square root: runs are short, and the linear rule needs a long warm-up.
        let thousandths = (50.0 * (f64::from(batch) / f64::from(BASE_BATCH)).sqrt()).round();
        let rate = thousandths / 1e3;
        let comment = match self {
            Self::LastLayer => format!("   # {} when all layers are trained", thousandths / 1e4),
            Self::Classifier | Self::FloatClassifier | Self::Task => String::new(),
        };
        format!(
            r#"[training]
epochs = 10
global_batch = {batch}{keys}

[optimizer]
name = "sgd"
learning_rate = {rate:?}{comment}
momentum = 0.9
{tables}"#
        )
    }
}
