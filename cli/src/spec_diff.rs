//! Compares job specs key by key.

use std::collections::{BTreeMap, BTreeSet};

use convoy_cli::script_arguments;
use convoy_common::spec::JobSpec;
use serde_json::Value;

/// A spec's values by dotted key, such as `optimizer.learning_rate`.
pub(crate) type FlatSpec = BTreeMap<String, Value>;

pub(crate) fn flatten_spec(spec: &JobSpec) -> anyhow::Result<FlatSpec> {
    let mut keys = FlatSpec::new();
    // Round-trip through text, since `to_value` widens the f32 0.1 to 0.10000000149011612.
    let json = serde_json::to_string(spec)?;
    flatten_into(serde_json::from_str(&json)?, String::new(), &mut keys);
    if let Some(python) = &spec.python {
        // Replace the list of arguments with one key per argument, so that they differ one by one.
        keys.remove("python.arguments");
        for (name, value) in script_arguments::values_by_name(&python.arguments) {
            let key = format!("{}{name}", script_arguments::KEY_PREFIX);
            keys.insert(key, value.into());
        }
        // A script's spec has these default keys only if it has other `[model]` keys, as after a
        // fork. They would show up as spurious differences.
        keys.remove("model.stem");
        keys.remove("model.dropout");
    }
    Ok(keys)
}

fn flatten_into(value: Value, key: String, keys: &mut FlatSpec) {
    if let Value::Object(table) = value {
        let dot = if key.is_empty() { "" } else { "." };
        for (name, value) in table {
            flatten_into(value, format!("{key}{dot}{name}"), keys);
        }
    } else if !value.is_null() {
        keys.insert(key, value);
    }
}

/// Returns the keys that are missing from some specs or whose values differ.
pub(crate) fn differing_keys<'a>(specs: &[&'a FlatSpec]) -> BTreeSet<&'a str> {
    let differs = |key: &&String| {
        specs
            .iter()
            .any(|spec| spec.get(*key) != specs[0].get(*key))
    };
    let all_keys = specs.iter().flat_map(|spec| spec.keys());
    all_keys.filter(differs).map(String::as_str).collect()
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::WeightsSource;

    use super::*;

    #[test]
    fn starting_state_of_a_script_is_one_difference() {
        let text = "name = 'a'\npython.script = 'a.py'\ncheckpoints.folder = 'c'\n\
                    training = { epochs = 1, global_batch = 4 }";
        let mut spec = JobSpec::parse(text, "a.toml").unwrap();
        let parent = flatten_spec(&spec).unwrap();
        spec.model.init = Some(WeightsSource::File("state.safetensors".into()));
        let fork = flatten_spec(&spec).unwrap();
        assert_eq!(differing_keys(&[&parent, &fork]), ["model.init"].into());
    }
}
