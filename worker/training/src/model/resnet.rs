//! The ResNets of torchvision: its names, its order, its initialisation, its arithmetic.
//!
//! No BatchNorm starts at zero. Every stride and pooling rounds sides up, so that no image is too small.

use convoy_common::network::{self, Convolution};
use tch::{TchError, Tensor};

use super::dropout::Dropout;
use super::inference::watched;
use super::layers::{BatchNorm2d, Conv2d, ConvInit, Linear};
use super::registry::Registry;
use super::{Network, Pass};

/// Stem, four stages, average over the image, dropout, linear layer.
pub(crate) struct ResNet {
    stem: (Conv2d, BatchNorm2d),
    has_max_pool: bool,
    blocks: Vec<Block>,
    fc: Linear,
    dropout: Dropout,
}

impl ResNet {
    pub(crate) fn new(
        registry: &mut Registry,
        layers: &network::ResNet,
        dropout: f64,
    ) -> Result<Self, TchError> {
        let stem = convolution(registry, &layers.stem)?;
        let blocks = layers.blocks.iter();
        let blocks: Result<_, _> = blocks.map(|block| Block::new(registry, block)).collect();
        Ok(Self {
            stem,
            has_max_pool: layers.has_max_pool,
            blocks: blocks?,
            fc: Linear::new(registry, &layers.head)?,
            dropout: Dropout::new(dropout),
        })
    }

    fn convolved(&self, images: &Tensor, pass: Pass) -> Result<Tensor, TchError> {
        let is_training = pass.is_training();
        let (conv, norm) = &self.stem;
        let mut x = norm.forward_relu(&conv.forward(images)?, is_training)?;
        if self.has_max_pool {
            x = x.f_max_pool2d([3, 3], [2, 2], [1, 1], [1, 1], false)?;
        }
        for block in &self.blocks {
            x = block.forward(&x, is_training)?;
        }
        Ok(x)
    }

    fn pooled(x: &Tensor) -> Result<Tensor, TchError> {
        x.f_adaptive_avg_pool2d([1, 1])?.f_flatten(1, -1)
    }
}

impl Network for ResNet {
    fn maps(&self, images: &Tensor) -> Result<Option<(Tensor, Tensor)>, TchError> {
        let maps = watched(|| self.convolved(images, Pass::Evaluation))?;
        let scores = self.scores(Self::pooled(&maps)?, Pass::Evaluation)?;
        Ok(Some((maps, scores)))
    }

    fn features(&self, images: &Tensor, pass: Pass) -> Result<Tensor, TchError> {
        Self::pooled(&self.convolved(images, pass)?)
    }

    fn scores(&self, features: Tensor, pass: Pass) -> Result<Tensor, TchError> {
        self.fc.forward(&self.dropout.forward(features, pass)?)
    }
}

/// Convolutions, each with its BatchNorm, around which the input is carried to the sum at the end.
struct Block {
    layers: Vec<(Conv2d, BatchNorm2d)>,
    /// Fits the carried input where side or channels change.
    downsample: Option<(Conv2d, BatchNorm2d)>,
}

impl Block {
    fn new(registry: &mut Registry, block: &network::Block) -> Result<Self, TchError> {
        let convolutions = block.convolutions.iter();
        let layers: Result<_, _> = convolutions
            .map(|layer| convolution(registry, layer))
            .collect();
        let downsample = block.downsample.as_ref();
        Ok(Self {
            layers: layers?,
            downsample: downsample
                .map(|layer| convolution(registry, layer))
                .transpose()?,
        })
    }

    fn forward(&self, input: &Tensor, training: bool) -> Result<Tensor, TchError> {
        let mut x = input.shallow_clone();
        for (index, (conv, norm)) in self.layers.iter().enumerate() {
            x = conv.forward(&x)?;
            x = if index + 1 < self.layers.len() {
                norm.forward_relu(&x, training)?
            } else {
                norm.forward_add_relu(&x, &self.carried(input, training)?, training)?
            };
        }
        Ok(x)
    }

    fn carried(&self, input: &Tensor, training: bool) -> Result<Tensor, TchError> {
        match &self.downsample {
            Some((conv, norm)) => norm.forward(&conv.forward(input)?, training),
            None => Ok(input.shallow_clone()),
        }
    }
}

fn convolution(
    registry: &mut Registry,
    layer: &Convolution,
) -> Result<(Conv2d, BatchNorm2d), TchError> {
    let conv = Conv2d::new(registry, layer, ConvInit::KaimingNormalFanOut)?;
    Ok((conv, BatchNorm2d::after(registry, layer)?))
}
