//! Matches the outputs of a last layer by the names of their classes: equal shapes don't show that
//! they mean the same.

use std::collections::BTreeMap;
use std::fmt;

use convoy_checkpoint::WeightsFile;

use super::{Anew, Fit, Shown, layer_of, module_of};
use crate::built_in::HEAD;

/// What became of a last layer that is not known to be for the classes of the data.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum ClassMatch {
    /// The file names no classes.
    Unnamed,
    /// It names others, and the network has no known last layer.
    NoLastLayer,
    /// With the classes that the file lacks.
    ByName(Vec<String>),
}

impl Fit {
    /// Gives each class in `names` only the weights that `file` has for a class of that name.
    /// Without names, the classes are called by their numbers, as in checkpoints.
    pub fn match_classes(&mut self, file: &WeightsFile, names: &[String]) {
        if self.anew.is_some() {
            return;
        }
        let Ok(known) = file.trained_model().map(|model| model.classes) else {
            let has_classes = self.head.is_some() && !names.is_empty();
            self.classes = has_classes.then_some(ClassMatch::Unnamed);
            return;
        };
        let numbers = Vec::from_iter((0..known.len()).map(|class| class.to_string()));
        let names = if names.is_empty() { &numbers } else { names };
        if names == known {
            return;
        }
        let Some(head) = self.head.as_deref() else {
            self.classes = Some(ClassMatch::NoLastLayer);
            return;
        };
        let indexes = BTreeMap::from_iter(known.iter().zip(0..));
        let rows = Vec::from_iter(names.iter().map(|name| indexes.get(name).copied()));
        self.sources.retain(|name, source| {
            if !scores_classes(layer_of(name), head) {
                return true;
            }
            // Two classes may have a single logit.
            let outputs = file.tensor(&source.name).and_then(|one| one.shape.first());
            let has_rows = outputs == Some(&rows.len()) && known.len() == rows.len();
            if has_rows && rows.iter().any(Option::is_some) {
                source.rows = Some(rows.clone());
            }
            source.rows.is_some()
        });
        let new = names.iter().filter(|name| !indexes.contains_key(name));
        let new = new.map(|name| name.escape_debug().to_string());
        match self.sources.values().any(|source| source.rows.is_some()) {
            true => self.classes = Some(ClassMatch::ByName(new.collect())),
            false => self.anew = Some(Anew::OtherNames),
        }
    }
}

/// The head of a built-in detector or U-Net has other layers too.
fn scores_classes(layer: &str, head: &str) -> bool {
    let is_inside = head == HEAD && module_of(layer) == HEAD;
    layer == head || is_inside && (layer.ends_with(".scores") || layer.ends_with(".logits"))
}

impl fmt::Display for ClassMatch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let matched = "the last layer is matched by class name";
        match self {
            Self::Unnamed => f.write_str("the last layer is taken as it is, since the file names no classes"),
            Self::NoLastLayer => f.write_str(
                "warning: the file is for other classes, and the network has no last layer to replace: its outputs start with their old meanings",
            ),
            Self::ByName(new) if new.is_empty() => f.write_str(matched),
            Self::ByName(new) => write!(f, "{matched}, and starts anew for {}", Shown(new, "name")),
        }
    }
}
