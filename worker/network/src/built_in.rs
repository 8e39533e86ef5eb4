//! The built-in networks, as graphs in the same format as exported ones. Building the graphs needs
//! neither Python nor libtorch.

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

use crate::description::{Computation, NetworkDescription, Preprocessing, StateEntry, StateTensor};
use builder::{Activation, Builder};
pub use builder::{Init, TensorSpec};
use recorder::{Loss, Recorder, Var};
use resnet::{backbone, basic_block, bottleneck};

/// Name of the module that holds all layers after the ResNet in a detector or a U-Net.
pub(crate) const HEAD: &str = "head";

/// A built-in network, built for a specific image size and number of classes.
#[derive(Clone, Debug)]
pub struct BuiltInNetwork {
    pub network: NetworkDescription,
    /// In the order of PyTorch's `state_dict()`, which is also the order of random initialisation.
    pub tensors: Vec<TensorSpec>,
}

impl BuiltInNetwork {
    /// The network `name` with the task, stem and classes of `spec`; `images` is channels, height,
    /// width.
    #[must_use]
    pub fn new(name: ModelName, spec: &ModelSpec, images: [usize; 3]) -> Self {
        let build = |is_training| {
            let (mut builder, x) = Builder::new(images, is_training);
            let outputs = build_layers(&mut builder, x, name, spec);
            builder.finish(outputs)
        };
        // One graph for training and one for evaluation. Both have the same tensors.
        let ((training, tensors), (evaluation, _)) = (build(true), build(false));
        let state = tensors.iter().map(|tensor| StateTensor {
            name: tensor.name.clone(),
            role: tensor.role,
        });
        let last_layer = tensors.last().and_then(|last| last.name.rsplit_once('.'));
        let last_layer = last_layer.map(|(layer, _)| layer);
        // The head of a detector or U-Net is a whole module; that of a classifier is one layer.
        let head = if spec.task.is_dense() {
            Some(HEAD)
        } else {
            last_layer
        };
        let network = NetworkDescription {
            version: crate::VERSION,
            source: name.to_string(),
            images,
            preparation: Preprocessing::default(),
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

    /// The task selected by `model.task`, including its prediction. `None` for classification.
    #[must_use]
    pub fn task(spec: &ModelSpec) -> Option<Task> {
        let mut task = Task::built_in(spec)?;
        let target = task.targets.first()?;
        let values = match spec.task {
            TaskName::Detection => BOX_VALUES * detector::location_count(task.images),
            TaskName::Classification | TaskName::MultiLabel | TaskName::Segmentation => {
                task.value_count(&target.kind)
            }
        };
        let name = target.name.clone();
        task.predictions = vec![Prediction { name, values }];
        Some(task)
    }

    /// The tensors that a weights file for this network should contain.
    #[must_use]
    pub fn state(&self) -> Vec<StateEntry> {
        let entry = |tensor: &TensorSpec| StateEntry {
            name: tensor.name.clone(),
            shape: Some(tensor.shape.clone()).filter(|shape| !shape.is_empty()),
        };
        self.tensors.iter().map(entry).collect()
    }
}

fn build_layers(nn: &mut Builder, x: Activation, name: ModelName, spec: &ModelSpec) -> Activation {
    let classes = spec.outputs() as usize;
    let features = match name {
        ModelName::SmallCnn => return small_cnn::small_cnn(nn, x, classes),
        // The arrays give the number of residual blocks in each of the four stages.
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

/// Builds the loss graph. `None` for classification, whose loss is configured in `[training]`.
fn loss(spec: &ModelSpec) -> Option<Computation> {
    let (graph, classes) = (&Recorder::default(), spec.outputs() as usize);
    let (outputs, target) = (graph.input(None), graph.input(None));
    let loss = match spec.task {
        TaskName::Classification => return None,
        TaskName::MultiLabel => multi_label_loss(outputs, target, classes),
        TaskName::Detection => detector::loss(graph, outputs, target, spec.input_shape(), classes),
        TaskName::Segmentation => unet::loss(graph, outputs, target, classes),
    };
    Some(graph.finish_loss(&loss))
}

/// Binary cross-entropy, averaged over the classes. Unknown (negative) labels contribute 0.
fn multi_label_loss<'r>(logits: Var<'r>, labels: Var<'r>, classes: usize) -> Loss<'r> {
    let per_class = logits.binary_cross_entropy(labels.clamp_min(0.0)) * labels.ge(0.0);
    Loss {
        by_sample: per_class.detach().sum([1]) / classes as f64,
        total: per_class.sum_all() / classes as f64,
    }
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
