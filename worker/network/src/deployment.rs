//! What the Python of `convoy export` needs to know of a network, as JSON.

use convoy_common::task::{FieldKind, Task};
use serde_json::{Value as Json, json};

use crate::description::{Computation, Description, Value};

impl Description {
    /// Its evaluation and prediction as a network file has them, with its inputs and predictions.
    #[must_use]
    pub fn for_deployment(&self) -> Json {
        let task = self.task();
        let inputs = task.inputs.iter().map(|field| {
            json!({ "name": field.name, "shape": task.shape(&field.kind), "is_integer": field.kind.is_integer() })
        });
        let predictions = task
            .predictions
            .iter()
            .map(|one| prediction(&task, &one.name, task.kind_of(one), one.values));
        json!({
            "images": self.images,
            "without_image": task.without_image,
            "inputs": Vec::from_iter(inputs),
            "predictions": Vec::from_iter(predictions),
            "evaluation": computation(&self.evaluation),
            "prediction": self.prediction.as_ref().map(computation),
        })
    }
}

fn prediction(task: &Task, name: &str, kind: Option<&FieldKind>, values: usize) -> Json {
    let mut json = json!({ "name": name, "values": values, "shape": [values] });
    match kind {
        Some(FieldKind::Class) => json["is_scores"] = true.into(),
        Some(FieldKind::Boxes { nms_iou, .. }) => {
            let columns = convoy_common::task::BOX_VALUES;
            json["shape"] = json!([values / columns, columns]);
            json["nms_iou"] = json!(nms_iou);
        }
        Some(FieldKind::Text { alphabet, .. }) => json["alphabet"] = json!(alphabet),
        Some(
            kind @ (FieldKind::Mask { .. }
            | FieldKind::Instances { .. }
            | FieldKind::Image
            | FieldKind::View),
        ) => json["shape"] = json!(task.shape(kind)),
        Some(FieldKind::Classes | FieldKind::Numbers { .. }) | None => {}
    }
    json["is_integer"] = kind
        .is_some_and(|kind| kind.is_integer() && *kind != FieldKind::Class)
        .into();
    json
}

fn computation(computation: &Computation) -> Json {
    let calls = computation.calls.iter().map(|call| {
        Vec::from_iter(
            [json!(call.operator)]
                .into_iter()
                .chain(call.values.iter().map(value)),
        )
    });
    json!({ "inputs": computation.inputs, "calls": Vec::from_iter(calls), "output": computation.output })
}

fn value(given: &Value) -> Json {
    match given {
        Value::None => Json::Null,
        Value::Bool(truth) => json!(truth),
        Value::Integer(number) => json!(number),
        Value::Float(number) => json!({ "float": format!("{number:?}") }),
        Value::Text(text) => json!(text),
        Value::List(items) => items.iter().map(value).collect(),
        Value::Place(place) => json!({ "at": place }),
        Value::Device => json!({ "device": true }),
    }
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::{ModelName, ModelSpec, TaskName};

    use super::*;
    use crate::BuiltIn;

    #[test]
    fn computations_are_read_back_as_they_were() {
        let spec = ModelSpec {
            task: TaskName::Detection,
            ..ModelSpec::new(ModelName::Resnet18, 3)
        };
        let network = BuiltIn::new(ModelName::Resnet18, &spec, spec.input_shape()).network;
        let json = network.for_deployment();
        let read = |key: &str| serde_json::from_value::<Computation>(json[key].clone()).unwrap();
        assert_eq!(read("evaluation"), network.evaluation);
        assert_eq!(Some(read("prediction")), network.prediction);
    }
}
