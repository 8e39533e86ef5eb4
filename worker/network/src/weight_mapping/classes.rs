//! Matches the rows of a pretrained last layer to the dataset's classes by name, since equal shapes
//! do not imply equal classes.

use std::collections::BTreeMap;
use std::fmt;

use convoy_checkpoint::WeightsFile;

use super::{NewLayers, TruncatedList, WeightMapping, layer_of, module_of};
use crate::built_in::HEAD;

/// How the last layer was handled when its classes may differ from the dataset's.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClassMatch {
    /// The file has no class names.
    Unnamed,
    /// The file has different classes, but the network has no known last layer.
    NoLastLayer,
    /// Rows were matched by name. Lists the classes that the file lacks.
    ByName(Vec<String>),
}

impl WeightMapping {
    /// Updates the mapping so that each class in `names` loads only the file's row for the same
    /// name. If `names` is empty, classes are named by index, as in checkpoints.
    pub fn match_classes(&mut self, file: &WeightsFile, names: &[String]) {
        // The last layer is not loaded anyway.
        if self.new_layers.is_some() {
            return;
        }
        // A file without class names is loaded as it is; only the message changes.
        let Ok(file_classes) = file.trained_model().map(|model| model.classes) else {
            let has_classes = self.head.is_some() && !names.is_empty();
            self.classes = has_classes.then_some(ClassMatch::Unnamed);
            return;
        };
        let numbers = Vec::from_iter((0..file_classes.len()).map(|class| class.to_string()));
        let names = if names.is_empty() { &numbers } else { names };
        if names == file_classes {
            return;
        }
        let Some(head) = self.head.as_deref() else {
            self.classes = Some(ClassMatch::NoLastLayer);
            return;
        };
        let file_row_by_name = BTreeMap::from_iter(file_classes.iter().zip(0..));
        // For each class of the dataset, the file's row of the same name, if it has one.
        let rows = Vec::from_iter(names.iter().map(|name| file_row_by_name.get(name).copied()));
        // A tensor of class scores loads only its matching rows, or is dropped if it has none.
        self.sources.retain(|name, source| {
            if !is_class_score_layer(layer_of(name), head) {
                return true;
            }
            // Rows can't always be matched: a binary classifier may have one logit for two classes.
            let outputs = file
                .tensor(&source.name)
                .and_then(|tensor| tensor.shape.first());
            let has_row_per_class =
                outputs == Some(&rows.len()) && file_classes.len() == rows.len();
            if has_row_per_class && rows.iter().any(Option::is_some) {
                source.rows = Some(rows.clone());
            }
            source.rows.is_some()
        });
        let new_classes = names
            .iter()
            .filter(|name| !file_row_by_name.contains_key(name));
        let new_classes = new_classes.map(|name| name.escape_debug().to_string());
        if self.sources.values().any(|source| source.rows.is_some()) {
            self.classes = Some(ClassMatch::ByName(new_classes.collect()));
        } else {
            self.new_layers = Some(NewLayers::ClassNamesDiffer);
        }
    }
}

/// Whether `layer` outputs class scores. The head of a built-in detector or U-Net also has other
/// layers.
fn is_class_score_layer(layer: &str, head: &str) -> bool {
    let is_in_built_in_head = head == HEAD && module_of(layer) == HEAD;
    let outputs_scores = layer.ends_with(".scores") || layer.ends_with(".logits");
    layer == head || (is_in_built_in_head && outputs_scores)
}

impl fmt::Display for ClassMatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let matched = "the last layer is matched by class name";
        match self {
            Self::Unnamed => f.write_str("the last layer is loaded unchanged; the file has no class names, so check that it was trained with the same class order"),
            Self::NoLastLayer => f.write_str(
                "the weights were trained on different classes, but no classifier layer was found \
                 to reset, so the model initially predicts the old classes",
            ),
            Self::ByName(new_classes) if new_classes.is_empty() => f.write_str(matched),
            Self::ByName(new_classes) => write!(f, "{matched}, and is newly initialised for {}", TruncatedList(new_classes, "name")),
        }
    }
}
