//! The names of classes in YOLO's `data.yaml`: `names` is a list, or a map from indexes.

use std::collections::BTreeMap;
use std::path::Path;

use yaml_rust2::ScanError;
use yaml_rust2::parser::{Event, Parser};

use crate::images::error::{ImagesError, unusable};
use crate::images::manifest;

pub(super) fn class_names(path: &Path) -> Result<Vec<String>, ImagesError> {
    let (words, is_map) = names(&manifest::text(path)?)
        .map_err(|error| unusable(path, format!("it is no YAML: {error}")))?;
    if !is_map {
        return Ok(words);
    }
    let by_index: BTreeMap<&String, &String> = words
        .as_chunks()
        .0
        .iter()
        .map(|[index, name]| (index, name))
        .collect();
    let name = |index: usize| {
        by_index
            .get(&index.to_string())
            .copied()
            .cloned()
            .ok_or_else(|| unusable(path, format!("names has no class {index}")))
    };
    (0..by_index.len()).map(name).collect()
}

/// The words in `names`, and whether it is a map. Read as events, so that neither aliases nor nesting can take much memory.
fn names(text: &str) -> Result<(Vec<String>, bool), ScanError> {
    let mut parser = Parser::new_from_str(text);
    loop {
        let (event, _) = parser.next_token()?;
        if event == Event::StreamEnd {
            return Ok((Vec::new(), false));
        }
        if matches!(event, Event::Scalar(key, ..) if key == "names") {
            break;
        }
    }
    let (start, mut words) = (parser.next_token()?.0, Vec::new());
    let is_map = matches!(start, Event::MappingStart(..));
    if is_map || matches!(start, Event::SequenceStart(..)) {
        while let Event::Scalar(word, ..) = parser.next_token()?.0 {
            words.push(word);
        }
    }
    Ok((words, is_map))
}
