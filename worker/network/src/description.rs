//! The description of a network, stored as JSON in the metadata of a network file: its tensors, and
//! its graphs as lists of ATen calls.
//!
//! Calls refer to their operands by *value index*. A graph numbers its inputs first, then the
//! result of each call. In this graph, value 0 is the images and value 3 the result of the ReLU:
//!
//! ```json
//! {"inputs": [null, "fc.weight", "fc.bias"],
//!  "calls": [["aten::relu", {"at": 0}],
//!            ["aten::linear", {"at": 3}, {"at": 1}, {"at": 2}]],
//!  "output": 4}
//! ```
//!
//! A call is `operator.overload` followed by all its arguments; see [`Value`]. `{"at": 3}` refers
//! to value 3, `{"float": "1e-05"}` is a float, and `{"device": true}` is the device of the images.
//! A network with several outputs packs them into one tensor with a row per sample, which its loss,
//! metrics and prediction graphs unpack.
//!
//! Convoy adds four kinds of operators (older builds reject a file with the last two):
//!
//! - `number::…`: Python's arithmetic on sizes.
//! - `grad::enable`: `torch.set_grad_enabled`.
//! - `autocast::enable`: `false` computes in the arguments' types, `true` in the job's precision.
//! - `outputs::auxiliary`: in training, each row has the logits, then other inputs of the loss.

use convoy_common::limits::MAX_METRICS;
use convoy_common::spec::Interpolation;
use convoy_common::task::Task;
use convoy_metrics::MetricAccumulator;
use serde::Deserialize;
use serde_json::Value as Json;

/// The operator that turns autocast off, and back to the job's precision.
pub(crate) const AUTOCAST: &str = "autocast::enable";
/// A no-op call which marks that a classifier's logits are followed by auxiliary columns.
pub const AUXILIARY: &str = "outputs::auxiliary";

#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NetworkDescription {
    /// Format version.
    pub version: u32,
    /// What the network was built or exported from; used in messages.
    pub source: String,
    /// Channels, height and width of the input images.
    pub images: [usize; 3],
    /// The image preprocessing that the weights were trained with.
    #[serde(default)]
    pub preparation: Preprocessing,
    /// Number of logits per sample.
    pub classes: u32,
    /// Whether the weights are known to be trained.
    #[serde(default)]
    pub is_trained: bool,
    /// Name of the layer that produces the logits, if there is one.
    pub head: Option<String>,
    /// The tensors, in the order of the module's `state_dict()`.
    pub state: Vec<StateTensor>,
    /// The forward pass in training mode.
    pub training: Computation,
    /// The forward pass in evaluation mode.
    pub evaluation: Computation,
    /// Custom loss from logits and labels, summed over the samples. If `None`, the job spec selects
    /// the loss.
    #[serde(default)]
    pub loss: Option<Computation>,
    /// Custom metrics that evaluations report besides accuracy and loss.
    #[serde(default)]
    pub metrics: Option<Metrics>,
    /// The inputs and targets that the module declares, if any; see [`Self::task`].
    #[serde(default)]
    pub task: Option<Task>,
    /// Maps the outputs to one row of [`Task::predictions`] per sample.
    #[serde(default)]
    pub prediction: Option<Computation>,
}

impl NetworkDescription {
    /// The declared task, or image classification if the network declares none.
    #[must_use]
    pub fn task(&self) -> Task {
        let classifier = || Task::classifier(self.images, self.classes);
        self.task.clone().unwrap_or_else(classifier)
    }

    /// Names of the custom metrics, followed by the standard metrics of the predictions.
    #[must_use]
    pub fn metric_names(&self) -> Vec<String> {
        let custom = self.metrics.iter().flat_map(|metrics| &metrics.definitions);
        let mut names = Vec::from_iter(custom.map(|metric| metric.name.clone()));
        let task = self.task();
        let mut standard = standard_metric_names(&task);
        if task.is_classifier {
            // Custom metrics take priority when names clash or the limit is reached.
            standard.retain(|name| !names.contains(name));
            standard.truncate(MAX_METRICS.saturating_sub(names.len()));
        }
        names.extend(standard);
        names
    }
}

/// The metrics of a task's predictions, besides accuracy and loss.
#[must_use]
pub fn standard_metric_names(task: &Task) -> Vec<String> {
    let mut names = MetricAccumulator::new(task).names();
    if task.is_classifier {
        // `top1` is already reported as accuracy, and `top5` is always 1 with five classes or
        // fewer.
        names.retain(|name| name != "top1" && (name != "top5" || task.classes > 5));
    }
    names
}

/// A network's custom metrics.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Metrics {
    /// In the order of their rows in the output of `sums`.
    #[serde(rename = "each")]
    pub definitions: Vec<Metric>,
    /// Maps logits and labels to the rows of all metrics. Each row is a float64 numerator and
    /// denominator.
    pub sums: Computation,
}

/// A custom metric. Its value is the mean of numerator / denominator over its rows.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Metric {
    pub name: String,
    /// One, or one for each class.
    pub rows: usize,
}

/// The `[data]` settings that pretrained weights expect. Unknown settings are empty.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Preprocessing {
    /// See `data.resize`.
    pub resize: Option<u32>,
    /// See `data.interpolation`.
    pub interpolation: Option<Interpolation>,
    /// See `data.mean`.
    #[serde(default)]
    pub mean: Vec<f32>,
    /// See `data.std`.
    #[serde(default)]
    pub std: Vec<f32>,
}

/// A tensor of a network.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StateTensor {
    pub name: String,
    pub role: TensorRole,
}

/// An entry of a network's `state_dict()` that a weights file is expected to contain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateEntry {
    /// The key in `state_dict()`.
    pub name: String,
    /// `None` for step counters and constants, which are not loaded from weights files.
    pub shape: Option<Vec<usize>>,
}

/// What training does with a tensor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TensorRole {
    /// Updated by the optimizer.
    Parameter,
    /// Updated by training passes, like BatchNorm statistics or an averaged teacher's weights.
    Buffer,
    /// Counts training steps. Not stored in the file.
    Counter,
    /// Never changes.
    Constant,
}

/// A graph, as a list of calls.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Computation {
    /// Names of the network's tensors, or `None` for runtime inputs: images and named inputs, or
    /// outputs and targets.
    pub inputs: Vec<Option<String>>,
    /// In execution order.
    pub calls: Vec<Call>,
    /// Value index of the result.
    pub output: usize,
    /// In a loss graph, the value index of the tensor that probably holds each sample's loss. Its
    /// shape must still be checked at run time.
    #[serde(skip)]
    pub sample_losses: Option<usize>,
    /// For each call, the line of the user's code that made it. Empty if they are not known.
    #[serde(skip)]
    pub source_lines: Vec<Option<String>>,
}

/// A call of an operator.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(try_from = "Vec<Json>")]
pub struct Call {
    /// For example `aten::add.Tensor`.
    pub operator: String,
    /// The operator's arguments.
    pub values: Vec<Value>,
}

/// An argument of a call.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// Python's `None`.
    None,
    Bool(bool),
    Integer(i64),
    Float(f64),
    Text(String),
    List(Vec<Self>),
    /// The input or call result with this value index.
    Ref(usize),
    /// The device that the images are on.
    Device,
}

impl TryFrom<Vec<Json>> for Call {
    type Error = String;

    fn try_from(parts: Vec<Json>) -> Result<Self, String> {
        let mut parts = parts.into_iter();
        let Some(Json::String(operator)) = parts.next() else {
            return Err("a graph operation must begin with the name of an operator".to_owned());
        };
        let values = parts.map(Value::try_from).collect::<Result<_, _>>()?;
        Ok(Self { operator, values })
    }
}

impl TryFrom<Json> for Value {
    type Error = String;

    fn try_from(json: Json) -> Result<Self, String> {
        let unknown = |json: &Json| format!("{json} is not a valid argument for an operator");
        Ok(match json {
            Json::Null => Self::None,
            Json::Bool(value) => Self::Bool(value),
            Json::Number(number) => Self::Integer(
                number
                    .as_i64()
                    .ok_or_else(|| unknown(&Json::Number(number.clone())))?,
            ),
            Json::String(text) => Self::Text(text),
            Json::Array(items) => {
                let items = items.into_iter().map(Self::try_from);
                Self::List(items.collect::<Result<_, _>>()?)
            }
            Json::Object(ref object) => {
                let entry = object.iter().next().filter(|_| object.len() == 1);
                let parsed = entry.and_then(|(key, value)| match (key.as_str(), value) {
                    ("at", Json::Number(value_index)) => {
                        Some(Self::Ref(usize::try_from(value_index.as_u64()?).ok()?))
                    }
                    // Floats are stored as strings so that every reader gets the same bits.
                    ("float", Json::String(text)) => Some(Self::Float(text.parse().ok()?)),
                    ("device", Json::Bool(true)) => Some(Self::Device),
                    (_, _) => None,
                });
                parsed.ok_or_else(|| unknown(&json))?
            }
        })
    }
}

impl Value {
    /// Calls `visit` with each value index that this argument refers to.
    pub fn for_each_ref(&self, visit: &mut impl FnMut(usize)) {
        match self {
            Self::Ref(value_index) => visit(*value_index),
            Self::List(items) => items.iter().for_each(|item| item.for_each_ref(visit)),
            Self::None
            | Self::Bool(_)
            | Self::Integer(_)
            | Self::Float(_)
            | Self::Text(_)
            | Self::Device => {}
        }
    }
}

impl Call {
    /// An ATen operator's name without namespace and overload: `add` for `aten::add.Tensor`.
    #[must_use]
    pub fn aten_name(&self) -> Option<&str> {
        self.operator.strip_prefix("aten::")?.split('.').next()
    }

    /// Whether the call writes to its first argument.
    #[must_use]
    pub fn is_in_place(&self) -> bool {
        self.aten_name().is_some_and(|name| name.ends_with('_'))
    }

    /// Calls `visit` with each value index that this call reads.
    pub fn for_each_ref(&self, mut visit: impl FnMut(usize)) {
        self.values
            .iter()
            .for_each(|value| value.for_each_ref(&mut visit));
    }
}

impl Computation {
    /// The value index of the result of call `index`.
    #[must_use]
    pub fn result_index(&self, index: usize) -> usize {
        self.inputs.len() + index
    }

    /// Whether its output has columns after the logits, which only the loss reads.
    #[must_use]
    pub fn has_auxiliary_outputs(&self) -> bool {
        self.calls.iter().any(|call| call.operator == AUXILIARY)
    }

    /// Returns a copy in which BatchNorm layers that have running statistics use them, as in
    /// evaluation.
    #[must_use]
    pub fn with_frozen_batch_norm(&self) -> Self {
        let mut frozen = self.clone();
        for Call { operator, values } in &mut frozen.calls {
            // The arguments: input, weight, bias, running mean, running variance, `training`.
            if let ("aten::batch_norm", [_, _, _, Value::Ref(_), Value::Ref(_), is_training, ..]) =
                (operator.as_str(), values.as_mut_slice())
            {
                *is_training = Value::Bool(false);
            }
        }
        frozen
    }

    /// The value indexes of the inputs supplied on each run.
    #[must_use]
    pub fn runtime_inputs(&self) -> Vec<usize> {
        let is_runtime = |value_index: &usize| self.inputs[*value_index].is_none();
        (0..self.inputs.len()).filter(is_runtime).collect()
    }

    /// For each call, the value indexes that are dead after it. Excludes the output and the
    /// network's own tensors.
    #[must_use]
    pub fn last_uses(&self) -> Vec<Vec<usize>> {
        // First find each value's last call. A result that nothing reads dies at its own call.
        let mut last_use = vec![None; self.result_index(self.calls.len())];
        for (index, call) in self.calls.iter().enumerate() {
            last_use[self.result_index(index)] = Some(index);
            call.for_each_ref(|value_index| last_use[value_index] = Some(index));
        }
        // Then invert that, to list the values by call.
        let mut last_uses = vec![Vec::new(); self.calls.len()];
        for (value_index, index) in last_use.into_iter().enumerate() {
            let stays_live = value_index == self.output
                || self.inputs.get(value_index).is_some_and(Option::is_some);
            if !stays_live && let Some(index) = index {
                last_uses[index].push(value_index);
            }
        }
        last_uses
    }
}
