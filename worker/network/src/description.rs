//! What stands in the metadata of a network file.

use convoy_common::limits::MAX_METRICS;
use convoy_common::spec::Interpolation;
use convoy_common::task::Task;
use convoy_metrics::Tally;
use serde::Deserialize;
use serde_json::Value as Json;

/// The operator that turns autocast off, and back to the job's precision.
pub(crate) const AUTOCAST: &str = "autocast::enable";
/// A call that computes nothing, and says that more columns follow the scores of a classifier.
pub const AUXILIARY: &str = "outputs::auxiliary";

/// A network.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Description {
    /// Of the format.
    pub version: u32,
    /// What it was made from, for messages.
    pub source: String,
    /// Channels, rows and columns of the images that it takes.
    pub images: [usize; 3],
    /// How images were made ready for the weights that it has.
    #[serde(default)]
    pub preparation: Preparation,
    /// How many scores it gives each.
    pub classes: u32,
    /// Whether its weights have learnt something, as far as that is known.
    #[serde(default)]
    pub is_trained: bool,
    /// Name of the layer that makes the scores, if one does.
    pub head: Option<String>,
    /// Its tensors, in the order of the module's `state_dict()`.
    pub state: Vec<StateTensor>,
    /// What it computes in training.
    pub training: Computation,
    /// What it computes in evaluation.
    pub evaluation: Computation,
    /// Its own loss, the sum over the samples, from scores and labels; without one the job spec says what is minimised.
    #[serde(default)]
    pub loss: Option<Computation>,
    /// What evaluations tell of it besides accuracy and loss.
    #[serde(default)]
    pub metrics: Option<Metrics>,
    /// The inputs and targets that its module declares, if any; see [`Description::task`].
    #[serde(default)]
    pub task: Option<Task>,
    /// From its outputs to a row of [`Task::predictions`] for each sample.
    #[serde(default)]
    pub prediction: Option<Computation>,
}

impl Description {
    /// What it takes and learns: a network that declares nothing is a classifier of images.
    #[must_use]
    pub fn task(&self) -> Task {
        let classifier = || Task::classifier(self.images, self.classes);
        self.task.clone().unwrap_or_else(classifier)
    }

    /// Of its custom metrics, then of the standard ones of its predictions.
    #[must_use]
    pub fn metric_names(&self) -> Vec<String> {
        let custom = self.metrics.iter().flat_map(|metrics| &metrics.each);
        let mut names = Vec::from_iter(custom.map(|metric| metric.name.clone()));
        let task = self.task();
        let mut standard = standard_metric_names(&task);
        if task.is_classifier {
            // Its custom metrics may have any name, and be as many as fit.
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
    let mut names = Tally::new(task).names();
    if task.is_classifier {
        // `top1` is its accuracy.
        names.retain(|name| name != "top1" && (name != "top5" || task.classes > 5));
    }
    names
}

/// Custom metrics.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Metrics {
    /// One after the other.
    pub each: Vec<Metric>,
    /// From scores and labels to the rows of all, in float64: each has a sum, and the number that it is divided by.
    pub sums: Computation,
}

/// A metric of a network's own: the mean of the quotients in its rows.
#[derive(Clone, Debug, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Metric {
    /// What it is called.
    pub name: String,
    /// One, or one for each class.
    pub rows: usize,
}

/// What `[data]` of a job spec should say for weights from elsewhere; nothing where nobody knows.
#[derive(Clone, Debug, Default, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Preparation {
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
    /// Its name.
    pub name: String,
    /// What it is for.
    pub role: Role,
}

/// An entry of a network's `state_dict()`, as a file of weights should have it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StateEntry {
    /// As PyTorch names it.
    pub name: String,
    /// `None` for what is not loaded from weights: step counters and constants.
    pub shape: Option<Vec<usize>>,
}

/// What training does with a tensor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It learns.
    Parameter,
    /// Training passes change it, as BatchNorm's statistics or the weights of an averaged teacher.
    Buffer,
    /// It counts training steps, and is in no file.
    Counter,
    /// Nothing.
    Constant,
}

/// A list of calls.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Computation {
    /// Names of tensors; none for what changes from run to run: images and named inputs, or outputs and targets.
    pub inputs: Vec<Option<String>>,
    /// One after the other.
    pub calls: Vec<Call>,
    /// The place of the scores.
    pub output: usize,
}

/// A call of an operator.
#[derive(Clone, Debug, PartialEq, Deserialize)]
#[serde(try_from = "Vec<Json>")]
pub struct Call {
    /// As `aten::add.Tensor`.
    pub operator: String,
    /// What it takes.
    pub values: Vec<Value>,
}

/// A value that a call takes.
#[derive(Clone, Debug, PartialEq)]
pub enum Value {
    /// Python's `None`.
    None,
    /// A truth value.
    Bool(bool),
    /// A whole number.
    Integer(i64),
    /// Any other number.
    Float(f64),
    /// A text.
    Text(String),
    /// Several values.
    List(Vec<Self>),
    /// What this place holds.
    Place(usize),
    /// Where the images are.
    Device,
}

impl TryFrom<Vec<Json>> for Call {
    type Error = String;

    fn try_from(parts: Vec<Json>) -> Result<Self, String> {
        let mut parts = parts.into_iter();
        let Some(Json::String(operator)) = parts.next() else {
            return Err("a call does not begin with the name of an operator".to_owned());
        };
        let values = parts.map(Value::try_from).collect::<Result<_, _>>()?;
        Ok(Self { operator, values })
    }
}

impl TryFrom<Json> for Value {
    type Error = String;

    fn try_from(json: Json) -> Result<Self, String> {
        let unknown = |json: &Json| format!("{json} is no value of a call");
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
                let only = object.iter().next().filter(|_| object.len() == 1);
                let found = only.and_then(|(key, value)| match (key.as_str(), value) {
                    ("at", Json::Number(place)) => {
                        Some(Self::Place(usize::try_from(place.as_u64()?).ok()?))
                    }
                    // As text it has the same bits wherever it is read.
                    ("float", Json::String(text)) => Some(Self::Float(text.parse().ok()?)),
                    ("device", Json::Bool(true)) => Some(Self::Device),
                    (_, _) => None,
                });
                found.ok_or_else(|| unknown(&json))?
            }
        })
    }
}

impl Value {
    /// Tells every place that it names.
    pub fn places(&self, tell: &mut impl FnMut(usize)) {
        match self {
            Self::Place(place) => tell(*place),
            Self::List(items) => items.iter().for_each(|item| item.places(tell)),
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
    /// Of an ATen operator, without `aten::` and overload: `add` of `aten::add.Tensor`.
    #[must_use]
    pub fn aten_name(&self) -> Option<&str> {
        self.operator.strip_prefix("aten::")?.split('.').next()
    }

    /// Whether it writes to its first argument.
    #[must_use]
    pub fn is_in_place(&self) -> bool {
        self.aten_name().is_some_and(|name| name.ends_with('_'))
    }

    /// Tells every place that it reads.
    pub fn places(&self, mut tell: impl FnMut(usize)) {
        self.values.iter().for_each(|value| value.places(&mut tell));
    }
}

impl Computation {
    /// The place of what call `index` makes.
    #[must_use]
    pub fn place(&self, index: usize) -> usize {
        self.inputs.len() + index
    }

    /// Whether its output has columns after the scores, which only the loss reads.
    #[must_use]
    pub fn has_auxiliary_outputs(&self) -> bool {
        self.calls.iter().any(|call| call.operator == AUXILIARY)
    }

    /// The same with each BatchNorm that has running statistics normalising by them, as in evaluation.
    #[must_use]
    pub fn with_frozen_batch_norm(&self) -> Self {
        let mut frozen = self.clone();
        for Call { operator, values } in &mut frozen.calls {
            if let (
                "aten::batch_norm",
                [_, _, _, Value::Place(_), Value::Place(_), is_training, ..],
            ) = (operator.as_str(), values.as_mut_slice())
            {
                *is_training = Value::Bool(false);
            }
        }
        frozen
    }

    /// The places of what changes from run to run.
    #[must_use]
    pub fn given(&self) -> Vec<usize> {
        let is_given = |place: &usize| self.inputs[*place].is_none();
        (0..self.inputs.len()).filter(is_given).collect()
    }

    /// For each call the places that nobody reads after it, but for the tensors of the network.
    #[must_use]
    pub fn done(&self) -> Vec<Vec<usize>> {
        let mut last = vec![None; self.place(self.calls.len())];
        for (index, call) in self.calls.iter().enumerate() {
            last[self.place(index)] = Some(index);
            call.places(|place| last[place] = Some(index));
        }
        let mut done = vec![Vec::new(); self.calls.len()];
        for (place, index) in last.into_iter().enumerate() {
            let stays = place == self.output || self.inputs.get(place).is_some_and(Option::is_some);
            if let Some(index) = index.filter(|_| !stays) {
                done[index].push(place);
            }
        }
        done
    }
}
