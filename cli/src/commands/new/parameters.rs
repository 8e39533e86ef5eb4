//! Writes the parameters of a script's functions into its new spec.

use std::collections::BTreeMap;

use convoy_cli::formatting::printable;
use serde_json::Value;

use super::data_keys::to_toml;

/// As keys, the defaults would silently override later edits of the script.
pub(super) fn commented_parameters(defaults: &BTreeMap<String, Value>) -> String {
    let line = |(name, default): (&String, &Value)| {
        let value = if default.is_null() {
            "...   # its default is None, or can't be written as a single TOML value".to_owned()
        } else {
            to_toml(default)
        };
        printable(&format!("# {name} = {value}")) + "\n"
    };
    defaults.iter().map(line).collect()
}
