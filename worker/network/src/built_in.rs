//! The built-in networks, as graphs of the same kind as exported ones. They need neither Python nor
//! libtorch to be described.

mod builder;
mod detector;
mod recorder;
mod resnet;
mod small_cnn;
#[cfg(test)]
mod tests;
mod unet;

use convoy_common::spec::{ModelName, ModelSpec, TaskName};
use convoy_common::task::{BOX_VALUES, Prediction, Task};

use crate::description::{Computation, Description, Preparation, StateEntry, StateTensor};
use builder::{Activation, Builder};
pub use builder::{Init, NewTensor};
use recorder::{Recorder, Var};
use resnet::{backbone, basic_block, bottleneck};

/// The module of all layers that follow the ResNet in a detector or a U-Net.
pub(crate) const HEAD: &str = "head";

/// A built-in network for one size of images and number of classes.
#[derive(Clone, Debug)]
pub struct BuiltIn {
    /// Its graphs.
    pub network: Description,
    /// In the order of PyTorch's `state_dict()`, which is also the order of the random draws.
    pub tensors: Vec<NewTensor>,
}

impl BuiltIn {
    /// The network `name` with the task, stem and classes of `spec`; `images` is channels, height, width.
    #[must_use]
    pub fn new(name: ModelName, spec: &ModelSpec, images: [usize; 3]) -> Self {
        let build = |is_training| {
            let (mut builder, x) = Builder::new(images, is_training);
            let outputs = layers(&mut builder, x, name, spec);
            builder.finish(outputs)
        };
        let ((training, tensors), (evaluation, _)) = (build(true), build(false));
        let state = tensors.iter().map(|tensor| StateTensor {
            name: tensor.name.clone(),
            role: tensor.role,
        });
        let last_layer = tensors.last().and_then(|last| last.name.rsplit_once('.'));
        let last_layer = last_layer.map(|(layer, _)| layer);
        let head = spec.task.is_dense().then_some(HEAD).or(last_layer);
        let network = Description {
            version: crate::VERSION,
            source: name.to_string(),
            images,
            preparation: Preparation::default(),
            classes: spec.outputs(),
            is_trained: false,
            head: head.map(str::to_owned),
            state: state.collect(),
            training,
            evaluation,
            loss: loss(spec),
            metrics: None,
            task: Self::task(spec),
            prediction: prediction(spec),
        };
        Self { network, tensors }
    }

    /// What `model.task` declares, with its prediction. None for classification.
    #[must_use]
    pub fn task(spec: &ModelSpec) -> Option<Task> {
        let mut task = Task::built_in(spec)?;
        let target = task.targets.first()?;
        let values = match spec.task {
            TaskName::Detection => BOX_VALUES * detector::locations(task.images),
            TaskName::Classification | TaskName::MultiLabel | TaskName::Segmentation => {
                task.value_count(&target.kind)
            }
        };
        let name = target.name.clone();
        task.predictions = vec![Prediction { name, values }];
        Some(task)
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

fn layers(nn: &mut Builder, x: Activation, name: ModelName, spec: &ModelSpec) -> Activation {
    let classes = spec.outputs() as usize;
    let features = match name {
        ModelName::SmallCnn => return small_cnn::small_cnn(nn, x, classes),
        ModelName::Resnet18 => backbone(nn, x, spec, basic_block, [2, 2, 2, 2]),
        ModelName::Resnet34 => backbone(nn, x, spec, basic_block, [3, 4, 6, 3]),
        ModelName::Resnet50 => backbone(nn, x, spec, bottleneck, [3, 4, 6, 3]),
        ModelName::Resnet101 => backbone(nn, x, spec, bottleneck, [3, 4, 23, 3]),
        ModelName::Resnet152 => backbone(nn, x, spec, bottleneck, [3, 8, 36, 3]),
    };
    match spec.task {
        TaskName::Classification | TaskName::MultiLabel => {
            resnet::classifier(nn, features[4], classes)
        }
        TaskName::Detection => detector::head(nn, features, classes),
        TaskName::Segmentation => unet::decoder(nn, x, features, classes),
    }
}

/// None for classification, whose loss `[training]` chooses.
fn loss(spec: &ModelSpec) -> Option<Computation> {
    let (graph, classes) = (&Recorder::default(), spec.outputs() as usize);
    let (outputs, target) = (graph.input(None), graph.input(None));
    let loss = match spec.task {
        TaskName::Classification => return None,
        TaskName::MultiLabel => multi_label_loss(outputs, target, classes),
        TaskName::Detection => detector::loss(graph, outputs, target, spec.input_shape(), classes),
        TaskName::Segmentation => unet::loss(graph, outputs, target, classes),
    };
    Some(graph.finish(loss.node))
}

/// Binary cross-entropy: the mean over the classes, of which the unknown ones count as 0.
fn multi_label_loss<'r>(logits: Var<'r>, labels: Var<'r>, classes: usize) -> Var<'r> {
    let each = logits.binary_cross_entropy(labels.clamp_min(0.0));
    (each * labels.ge(0.0)).total() / classes as f64
}

fn prediction(spec: &ModelSpec) -> Option<Computation> {
    let (graph, classes) = (&Recorder::default(), spec.outputs() as usize);
    let outputs = graph.input(None);
    let rows = match spec.task {
        TaskName::Classification => return None,
        TaskName::MultiLabel => outputs.sigmoid(),
        TaskName::Detection => detector::prediction(graph, outputs, spec.input_shape(), classes),
        TaskName::Segmentation => unet::prediction(outputs),
    };
    Some(graph.finish(rows.node))
}
