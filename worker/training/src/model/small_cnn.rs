//! Two convolutions with BatchNorm, two linear layers: the network of the quickstart.

use convoy_common::network;
use tch::{TchError, Tensor};

use super::dropout::Dropout;
use super::inference::watched;
use super::layers::{BatchNorm2d, Conv2d, ConvInit, Linear};
use super::registry::Registry;
use super::{Network, Pass};

/// `conv 3x3, BatchNorm, ReLU, max-pool 2` twice, then `linear, ReLU, dropout, linear`.
pub(crate) struct SmallCnn {
    conv1: Conv2d,
    bn1: BatchNorm2d,
    conv2: Conv2d,
    bn2: BatchNorm2d,
    fc1: Linear,
    fc2: Linear,
    dropout: Dropout,
}

impl SmallCnn {
    pub(crate) fn new(
        registry: &mut Registry,
        layers: &network::SmallCnn,
        dropout: f64,
    ) -> Result<Self, TchError> {
        let [first, second] = &layers.convolutions;
        Ok(Self {
            conv1: Conv2d::new(registry, first, ConvInit::KaimingUniform)?,
            bn1: BatchNorm2d::after(registry, first)?,
            conv2: Conv2d::new(registry, second, ConvInit::KaimingUniform)?,
            bn2: BatchNorm2d::after(registry, second)?,
            fc1: Linear::new(registry, &layers.hidden)?,
            fc2: Linear::new(registry, &layers.head)?,
            dropout: Dropout::new(dropout),
        })
    }

    fn convolved(&self, images: &Tensor, pass: Pass) -> Result<Tensor, TchError> {
        let is_training = pass.is_training();
        let x = self.conv1.forward(images)?;
        let x = self.bn1.forward_halve_relu(&x, is_training)?;
        let x = self.conv2.forward(&x)?;
        self.bn2.forward_halve_relu(&x, is_training)
    }

    fn hidden(&self, x: &Tensor) -> Result<Tensor, TchError> {
        self.fc1.forward(&x.f_flatten(1, -1)?)?.f_relu_()
    }
}

impl Network for SmallCnn {
    fn maps(&self, images: &Tensor) -> Result<Option<(Tensor, Tensor)>, TchError> {
        let maps = watched(|| self.convolved(images, Pass::Evaluation))?;
        let scores = self.scores(self.hidden(&maps)?, Pass::Evaluation)?;
        Ok(Some((maps, scores)))
    }

    fn features(&self, images: &Tensor, pass: Pass) -> Result<Tensor, TchError> {
        self.hidden(&self.convolved(images, pass)?)
    }

    fn scores(&self, features: Tensor, pass: Pass) -> Result<Tensor, TchError> {
        self.fc2.forward(&self.dropout.forward(features, pass)?)
    }
}
