//! Spec keys whose values come from the user's script. `convoy new` test-runs the script, which
//! reports the keys that it needs, such as the epochs of its Trainer. This module collects those
//! keys and renders them as TOML.

use std::collections::BTreeMap;

use convoy_cli::failure::emit;
use convoy_cli::formatting::printable;
use convoy_cli::settings::Setting;
use convoy_common::diagnostic::Diagnostic;
use convoy_common::redaction::{redacted, split_list};

use super::data_keys::to_toml;

pub(super) const MAIN: &str = "python.main";
pub(super) const FORM: &str = "python.form";
const RANKS: &str = "python.ranks";
pub(super) const DECODE: &str = "python.decode";
pub(super) const TRAIN: &str = "data.train";
pub(super) const TEST: &str = "data.test";
pub(super) const VALIDATION: &str = "data.validation";
pub(super) const ON_BROKEN: &str = "data.on_broken";
const SOURCES: &str = "data.sources";
pub(super) const LOAD_BEST: &str = "python.load_best";
pub(super) const KEEP_BEST: &str = "checkpoints.keep_best";
pub(super) const EPOCHS: &str = "training.epochs";
pub(super) const STEPS: &str = "training.steps";
pub(super) const BATCH: &str = "training.global_batch";
pub(super) const DATA_SHARDS: &str = "training.data_shards";
pub(super) const DROP_LAST: &str = "training.drop_last";
pub(super) const PRECISION: &str = "training.precision";
pub(super) const BEST_BY: &str = "training.best_by";
pub(super) const PATIENCE: &str = "training.patience";
const SEED: &str = "training.seed";
const EVALUATION_INTERVAL: &str = "training.evaluate_every_steps";

const FROM_TRAINER: Option<&str> = Some("from the script's Trainer");

/// Each key that a script can choose, with the comment for its line in the spec. Keys without a
/// comment are already part of the spec template, so `lines` skips them.
const KEYS: [(&str, Option<&str>); 26] = [
    (
        MAIN,
        Some("the script runs as __main__ until its Trainer starts training"),
    ),
    (
        FORM,
        Some("trains with setup() and step(); each data shard is a rank"),
    ),
    (
        RANKS,
        Some("each data shard is a rank of torch.distributed"),
    ),
    (
        "python.sampler",
        Some("the script's sampler chooses the samples"),
    ),
    (
        "python.report",
        Some("the script's report() runs at each evaluation"),
    ),
    (DECODE, Some("the script decodes the samples of [data]")),
    (TRAIN, Some("tar shards or Parquet files")),
    (SOURCES, Some("mixed by weight")),
    (TEST, Some("evaluated after each epoch")),
    (VALIDATION, Some("picks the best epoch")),
    (ON_BROKEN, Some("leaves out what can't be decoded")),
    (LOAD_BEST, FROM_TRAINER),
    (EPOCHS, FROM_TRAINER),
    (STEPS, FROM_TRAINER),
    (EVALUATION_INTERVAL, FROM_TRAINER),
    (BATCH, None),
    (DATA_SHARDS, None),
    (PRECISION, FROM_TRAINER),
    (DROP_LAST, FROM_TRAINER),
    (SEED, FROM_TRAINER),
    (PATIENCE, Some("from the script")),
    (BEST_BY, FROM_TRAINER),
    ("training.best_is", FROM_TRAINER),
    (KEEP_BEST, None),
    ("checkpoints.keep_every", FROM_TRAINER),
    ("checkpoints.keep_last", FROM_TRAINER),
];

/// The TOML values of the keys that the script has asked for.
#[derive(Clone, Debug, Default)]
pub(super) struct ChosenKeys(BTreeMap<String, String>);

impl ChosenKeys {
    pub(super) fn get(&self, key: &str) -> Option<&str> {
        self.0.get(key).map(String::as_str)
    }

    pub(super) fn has(&self, key: &str) -> bool {
        self.0.contains_key(key)
    }

    pub(super) fn has_only(&self, key: &str) -> bool {
        self.has(key) && self.0.len() == 1
    }

    /// Adds the keys that a round of the check has asked for.
    pub(super) fn add(&mut self, mut needed: BTreeMap<String, String>) {
        // Each of these decides how the script is run, and so which other keys it needs. The
        // Trainer is not even built until the script runs as `__main__`.
        let mut modes = [MAIN, FORM].into_iter();
        if let Some(mode) = modes.find(|key| needed.contains_key(*key)) {
            needed.retain(|key, _| key == mode);
            self.0.retain(|key, _| key == MAIN || is_data_key(key));
        }
        // Counts of steps depend on the batch, so the next round must report them again.
        if needed.contains_key(BATCH) {
            let is_length = |key: &str| [EPOCHS, STEPS, EVALUATION_INTERVAL].contains(&key);
            needed.retain(|key, _| !is_length(key) && !key.starts_with("checkpoints."));
        }
        // Scripts write their values as JSON, whose objects are not valid TOML.
        if let Some(sources) = needed.get_mut(SOURCES)
            && let Ok(list) = serde_json::from_str(sources)
        {
            *sources = to_toml(&list);
        }
        self.0.extend(needed);
    }

    pub(super) fn print(&self) {
        // The number of data shards mostly follows from `--workers`.
        let keys = KEYS.iter().filter(|(key, _)| *key != DATA_SHARDS);
        let settings = keys.filter_map(|(key, _)| Some(format!("{key} = {}", self.get(key)?)));
        let settings = without_secrets(&Vec::from_iter(settings).join(", "));
        if !settings.is_empty() {
            let note = format!("to follow the script, Convoy sets {settings}");
            emit(&Diagnostic::note(printable(&note)));
        }
    }

    /// Returns the keys that the script may still choose: those set neither by the script nor by
    /// the user's `--set` flags in `settings`.
    pub(super) fn open_keys(&self, settings: &[Setting]) -> Vec<&'static str> {
        let is_given = |key: &str| is_given(settings, key);
        let is_open = |key: &&str| {
            // If the user set the length, the script must not state it in the other unit.
            let conflicts = match *key {
                STEPS | EVALUATION_INTERVAL => is_given(EPOCHS),
                EPOCHS => is_given(STEPS),
                _ => false,
            };
            // If the user chose the ranking metric, the script's `best_is` may refer to a different
            // metric.
            let is_void = is_given(BEST_BY) && *key == "training.best_is";
            // The batch for the user's data shards follows from the script's; see
            // `resize_to_shards`.
            let is_fixed = is_given(key) && (*key != DATA_SHARDS || is_given(BATCH));
            !(self.has(key) || is_fixed || conflicts || is_void)
        };
        KEYS.iter().map(|(key, _)| *key).filter(is_open).collect()
    }

    /// Renders the chosen keys of one TOML table, such as `python`, one per line.
    pub(super) fn lines(&self, table: &str) -> String {
        let line = |(key, comment): &(&str, Option<&str>)| {
            let name = key.strip_prefix(table)?.strip_prefix('.')?;
            let value = self.get(key)?;
            let comment = match *key {
                EPOCHS | SEED if !self.has(MAIN) => "from the script",
                _ => (*comment)?,
            };
            Some(printable(&format!("{name} = {value}   # {comment}")) + "\n")
        };
        KEYS.iter().filter_map(line).collect()
    }
}

/// Replaces the number of data shards in `needed` by `shards`, and keeps their size.
pub(super) fn resize_to_shards(needed: &mut BTreeMap<String, String>, shards: u32) {
    let number = |key| needed.get(key)?.parse::<u32>().ok();
    let Some(own_shards) = number(DATA_SHARDS) else {
        return;
    };
    if let Some(size) = number(BATCH).and_then(|batch| batch.checked_div(own_shards)) {
        let batch = u64::from(size) * u64::from(shards);
        needed.insert(BATCH.to_owned(), batch.to_string());
    }
    needed.insert(DATA_SHARDS.to_owned(), shards.to_string());
}

pub(super) fn is_given(settings: &[Setting], key: &str) -> bool {
    settings.iter().any(|setting| setting.key() == key)
}

/// The data stays the same however the script is run.
fn is_data_key(key: &str) -> bool {
    key == DECODE || key.starts_with("data.")
}

/// Redacts the URLs in TOML text, each of whose strings may list several.
fn without_secrets(toml: &str) -> String {
    let redact_list = |list| Vec::from_iter(split_list(list).into_iter().map(redacted)).join("::");
    Vec::from_iter(toml.split('"').map(redact_list)).join("\"")
}

#[cfg(test)]
mod tests {
    use super::without_secrets;

    #[test]
    fn printed_keys_show_no_password_or_signature() {
        let keys = r#"train = "https://me:secret@a/1.tar::https://a/2.tar?secret", epochs = 3"#;
        let expected = r#"train = "https://a/1.tar::https://a/2.tar", epochs = 3"#;
        assert_eq!(without_secrets(keys), expected);
    }
}
