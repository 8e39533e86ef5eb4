//! Augmentation, batch and optimizer that suit what is trained.

use crate::shards::{BASE_BATCH, DENSE_BATCH, Load, Workers};

/// Of a classifier or an exported network.
const EPOCHS: u64 = 10;
/// Of these, the last layer trains alone before all layers do (Kumar et al., "Fine-Tuning can
/// Distort Pretrained Features", 2022).
pub(super) const FROZEN_EPOCHS: u64 = EPOCHS / 2;
/// SGD's learning rate at [`BASE_BATCH`], and that of the pretrained ResNet beside it.
const SGD_RATE: f64 = 0.05;
const PRETRAINED_SGD_RATE: f64 = 0.01;
/// The head of a detector or U-Net starts from random weights, and needs about so many steps on
/// CPUs, however small the dataset is.
const DETECTION_STEPS: u64 = 650;
const SEGMENTATION_STEPS: u64 = 850;
/// The same for the last layer of a multi-label classifier, whose rare classes are learnt late.
const MULTI_LABEL_STEPS: u64 = 100;
/// GPUs train so many times as long.
const GPU_FACTOR: u64 = 4;
/// Each epoch ends with an evaluation and a checkpoint.
const MAX_EPOCHS: u64 = 100;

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
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Recipe {
    /// Of a pretrained classifier.
    LastLayer,
    /// Of the built-in pretrained ResNet.
    AllLayers,
    /// Of an exported network. Nobody knows the scale of its gradients, so it gets AdamW.
    AllLayersExported,
    /// A classifier with random weights.
    Scratch,
    /// An exported network with named inputs or targets, of which nobody knows which changes they bear.
    Task,
    MultiLabel,
    Detection,
    Segmentation,
}

impl Recipe {
    pub(super) fn load(self) -> Load {
        match self {
            Self::LastLayer
            | Self::AllLayers
            | Self::AllLayersExported
            | Self::Scratch
            | Self::MultiLabel => Load::Classifier,
            Self::Task => Load::Task,
            Self::Detection | Self::Segmentation => Load::Dense,
        }
    }

    /// Whether it learns badly or slowly with the default shards, which are small and many.
    pub(super) fn needs_sizing(self) -> bool {
        self.rates().is_some() || self == Self::AllLayers
    }

    /// The colours of images with floats can't be changed.
    pub(super) fn augment(self, has_floats: bool) -> String {
        const CROPS: &str = "flip = true, random_resized_crop = [0.5, 1.0]";
        let colours = if has_floats {
            ""
        } else {
            ", color_jitter = [0.2, 0.2, 0.2, 0.0]"
        };
        let keys = match self {
            Self::LastLayer => {
                return "# `convoy new --all-layers` writes a spec that trains all layers"
                    .to_owned();
            }
            Self::Task => return format!("# augment = {{ {CROPS} }}   # masks and boxes follow"),
            Self::Scratch | Self::AllLayers | Self::AllLayersExported | Self::MultiLabel
                if has_floats =>
            {
                CROPS.to_owned()
            }
            Self::Scratch => "preset = \"scratch\"".to_owned(),
            Self::AllLayers | Self::AllLayersExported | Self::MultiLabel => {
                "preset = \"fine_tuning\"".to_owned()
            }
            Self::Detection => {
                format!("flip = true, scale_jitter = [0.7, 1.4], mosaic = 0.5{colours}")
            }
            Self::Segmentation => format!("flip = true, scale_jitter = [0.75, 1.5]{colours}"),
        };
        format!(
            "# Random changes to training images; remove flips if left and right matter.\naugment = {{ {keys} }}"
        )
    }

    /// AdamW's learning rates for pretrained layers and for the head. The others use SGD.
    fn rates(self) -> Option<[f64; 2]> {
        match self {
            Self::LastLayer | Self::AllLayers | Self::Scratch | Self::Task => None,
            Self::AllLayersExported => Some([1e-4, 5e-3]),
            Self::MultiLabel => Some([5e-4, 5e-3]),
            Self::Detection | Self::Segmentation => Some([1e-3, 1e-2]),
        }
    }

    /// Where the epochs follow from a number of steps.
    fn steps(self) -> Option<u64> {
        match self {
            Self::LastLayer
            | Self::AllLayers
            | Self::AllLayersExported
            | Self::Scratch
            | Self::Task => None,
            Self::MultiLabel => Some(MULTI_LABEL_STEPS),
            Self::Detection => Some(DETECTION_STEPS),
            Self::Segmentation => Some(SEGMENTATION_STEPS),
        }
    }

    fn best_by(self) -> Option<&'static str> {
        match self {
            Self::LastLayer
            | Self::AllLayers
            | Self::AllLayersExported
            | Self::Scratch
            | Self::Task => None,
            Self::MultiLabel => Some("f1"),
            Self::Detection => Some("map"),
            Self::Segmentation => Some("miou"),
        }
    }

    /// The tables from `[training]` on, for these workers and so many training samples.
    pub(super) fn training(self, sized_for: Option<Sizing>) -> String {
        let mut epochs = EPOCHS;
        let mut batch = BASE_BATCH;
        let (mut keys, mut elastic) = (String::new(), String::new());
        if let Some(Sizing {
            workers,
            min,
            samples,
        }) = sized_for
        {
            let shards = workers.count;
            batch = workers.suitable_batch(samples, self.load());
            if let Some(steps) = self.steps() {
                let factor = if workers.on_gpus { GPU_FACTOR } else { 1 };
                let wanted = (steps * u64::from(batch)).div_ceil(samples);
                epochs = (factor * wanted.max(EPOCHS)).min(MAX_EPOCHS);
            }
            keys = format!(
                "\ndata_shards = {shards}   # the most workers that the job can have; BatchNorm sees one shard"
            );
            if workers.on_gpus {
                keys += "\nprecision = \"bf16\"   # \"f16\" on GPUs before Ampere, such as the T4";
            }
            let min = min.map_or_else(String::new, |min| format!("min_workers = {min}\n"));
            elastic = format!("\n[elastic]\n{min}max_workers = {shards}\n");
        }
        keys.extend(
            self.best_by()
                .map(|metric| format!("\nbest_by = \"{metric}\"")),
        );
        let schedule = match batch > BASE_BATCH || self.rates().is_some() {
            true => "\n[schedule]\nwarmup_epochs = 1\n",
            false => "",
        };
        let optimizer = self.optimizer(batch);
        format!(
            "[training]\nepochs = {epochs}\nglobal_batch = {batch}{keys}\n\n[optimizer]\n{optimizer}\n{schedule}{elastic}"
        )
    }

    fn optimizer(self, batch: u32) -> String {
        let base = if self.load() == Load::Dense {
            DENSE_BATCH
        } else {
            BASE_BATCH
        };
        // By the square root: runs are short, and the linear rule needs a long warm-up.
        let factor = (f64::from(batch) / f64::from(base)).sqrt();
        let scaled = |rate: f64, unit: f64| (rate * factor * unit).round() / unit;
        let Some([pretrained, head]) = self.rates() else {
            let mut rates = format!("{:?}", scaled(SGD_RATE, 1e3));
            if self == Self::AllLayers {
                rates = format!(
                    "{:?}   # of the pretrained layers\nhead_learning_rate = {rates}\nclip_norm = 10.0",
                    scaled(PRETRAINED_SGD_RATE, 1e3)
                );
            }
            return format!("name = \"sgd\"\nlearning_rate = {rates}\nmomentum = 0.9");
        };
        // AdamW's steps don't shrink with the noise of a batch, so its rates grow less far.
        let scaled = |rate: f64| scaled(rate, 1e5).min(2.0 * rate);
        format!(
            "name = \"adamw\"
learning_rate = {}   # of the pretrained layers
head_learning_rate = {}
weight_decay = 0.05
decay_norm_and_bias = false
clip_norm = 10.0",
            scaled(pretrained),
            scaled(head)
        )
    }
}
