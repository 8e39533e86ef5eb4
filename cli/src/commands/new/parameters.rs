//! Lists the parameters of a script's functions, with their default values, in the spec that
//! `convoy new` generates.

use std::collections::BTreeMap;

use convoy_cli::formatting::printable;
use serde_json::Value;

use super::data_keys::to_toml;

/// Renders each parameter as a commented-out TOML line. If the defaults were written as real keys,
/// they would silently override later changes to the defaults in the script.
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
