//! The built-in networks, as graphs of the same kind as exported ones. They need neither Python nor
//! libtorch to be described.

mod builder;
mod resnet;
mod small_cnn;
#[cfg(test)]
mod tests;

use convoy_common::spec::{ModelName, ModelSpec};

use crate::description::{Description, Preparation, StateEntry, StateTensor};
use builder::Builder;
pub use builder::{Init, NewTensor};
use resnet::{basic_block, bottleneck, resnet};

/// A built-in network for one size of images and number of classes.
#[derive(Clone, Debug)]
pub struct BuiltIn {
    /// Its graphs.
    pub network: Description,
    /// In the order of PyTorch's `state_dict()`, which is also the order of the random draws.
    pub tensors: Vec<NewTensor>,
}

impl BuiltIn {
    /// The network `name` with the stem and classes of `spec`; `images` is channels, height, width.
    #[must_use]
    pub fn new(name: ModelName, spec: &ModelSpec, images: [usize; 3]) -> Self {
        let (stem, classes) = (spec.stem, spec.outputs() as usize);
        let build = |is_training| {
            let (mut builder, x) = Builder::new(images, is_training);
            let nn = &mut builder;
            let scores = match name {
                ModelName::SmallCnn => small_cnn::small_cnn(nn, x, classes),
                ModelName::Resnet18 => resnet(nn, x, stem, basic_block, [2, 2, 2, 2], classes),
                ModelName::Resnet34 => resnet(nn, x, stem, basic_block, [3, 4, 6, 3], classes),
                ModelName::Resnet50 => resnet(nn, x, stem, bottleneck, [3, 4, 6, 3], classes),
                ModelName::Resnet101 => resnet(nn, x, stem, bottleneck, [3, 4, 23, 3], classes),
                ModelName::Resnet152 => resnet(nn, x, stem, bottleneck, [3, 8, 36, 3], classes),
            };
            builder.finish(scores)
        };
        let ((training, tensors), (evaluation, _)) = (build(true), build(false));
        let state = tensors.iter().map(|tensor| StateTensor {
            name: tensor.name.clone(),
            role: tensor.role,
        });
        let last_layer = tensors.last().and_then(|last| last.name.rsplit_once('.'));
        let network = Description {
            version: crate::VERSION,
            source: name.to_string(),
            images,
            preparation: Preparation::default(),
            classes: spec.outputs(),
            is_trained: false,
            head: last_layer.map(|(layer, _)| layer.to_owned()),
            state: state.collect(),
            training,
            evaluation,
            loss: None,
            metrics: None,
            task: None,
            prediction: None,
        };
        Self { network, tensors }
    }

    /// What a file of weights for it should have.
    #[must_use]
    pub fn state(&self) -> Vec<StateEntry> {
        let entry = |tensor: &NewTensor| StateEntry {
            name: tensor.name.clone(),
            shape: Some(tensor.shape.clone()).filter(|shape| !shape.is_empty()),
        };
        self.tensors.iter().map(entry).collect()
    }
}
