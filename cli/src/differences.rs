//! The keys in which job specs differ.

use std::collections::{BTreeMap, BTreeSet};

use convoy_common::spec::JobSpec;
use serde_json::Value;

/// The values of a spec by their keys, as `optimizer.learning_rate`.
pub(crate) type Keys = BTreeMap<String, Value>;

pub(crate) fn keys(spec: &JobSpec) -> anyhow::Result<Keys> {
    let mut keys = Keys::new();
    // By way of text, since `to_value` widens the f32 0.1 to 0.10000000149011612.
    let json = serde_json::to_string(spec)?;
    add(serde_json::from_str(&json)?, String::new(), &mut keys);
    Ok(keys)
}

fn add(value: Value, key: String, keys: &mut Keys) {
    if let Value::Object(table) = value {
        let dot = if key.is_empty() { "" } else { "." };
        for (name, value) in table {
            add(value, format!("{key}{dot}{name}"), keys);
        }
    } else if !value.is_null() {
        keys.insert(key, value);
    }
}

/// Those that some specs lack, or have with another value.
pub(crate) fn differing<'a>(specs: &[&'a Keys]) -> BTreeSet<&'a str> {
    let differs = |key: &&String| {
        specs
            .iter()
            .any(|spec| spec.get(*key) != specs[0].get(*key))
    };
    let all = specs.iter().flat_map(|spec| spec.keys());
    all.filter(differs).map(String::as_str).collect()
}
