//! `--set KEY=VALUE`: overrides values in a job spec. The changes are applied to the TOML text, so
//! that the result is validated like any spec file.

mod accepted;

use std::fmt;
use std::str::FromStr;

use convoy_common::diagnostic::{Code, Diagnostic, Place};
use convoy_common::document::decode_text;
use convoy_common::limits::{MAX_SPARES, MAX_SPEC_BYTES};
use convoy_common::spec::JobSpec;
use toml_edit::{DocumentMut, Item, Key, TableLike, Value};

use crate::failure::UsageError;
use crate::script_arguments;

/// A key with its new value.
#[derive(Clone, Debug)]
pub struct Setting {
    tables: Vec<Key>,
    name: Key,
    /// The unparsed value. Empty to remove the key.
    value: String,
}

impl Setting {
    /// The dotted key, such as `optimizer.learning_rate`.
    #[must_use]
    pub fn key(&self) -> String {
        let parts = self.tables.iter().chain([&self.name]);
        Vec::from_iter(parts.map(|part| part.display_repr())).join(".")
    }

    /// The unparsed value.
    #[must_use]
    pub fn value(&self) -> &str {
        &self.value
    }

    /// The same key with another value.
    #[must_use]
    pub fn with_value(&self, value: &str) -> Self {
        Self {
            value: value.trim().to_owned(),
            ..self.clone()
        }
    }

    fn apply(&self, document: &mut DocumentMut) -> Result<(), UsageError> {
        if self.key().starts_with(script_arguments::KEY_PREFIX) {
            return self
                .apply_to_script_arguments(document)
                .map_err(|mut error| {
                    error.headline = format!("--set {self}: {}", error.headline);
                    UsageError(error)
                });
        }
        let mut table: &mut dyn TableLike = document.as_table_mut();
        for name in &self.tables {
            let inner = table
                .entry(name)
                .or_insert(toml_edit::value(toml_edit::InlineTable::new()));
            table = inner.as_table_like_mut().ok_or_else(|| {
                UsageError::new(format!(
                    "--set {self}: {name} is not a table, so it has no keys"
                ))
            })?;
        }
        if self.value.is_empty() {
            let missing = || {
                UsageError::new(format!("--set {self}: the spec has no such key to remove"))
                    .hint("check the key's spelling, or give it a value after the =")
            };
            return table.remove(&self.name).map(drop).ok_or_else(missing);
        }
        // Parse the value as TOML, and fall back to a string, because the shell strips quotes.
        // `name` and `env.*` are strings even if they look like numbers, and no key holds a date.
        let is_string_key = self.key() == "name" || self.key().starts_with("env.");
        let value = self
            .value
            .parse()
            .ok()
            .filter(|value: &Value| value.is_str() || !(is_string_key || value.is_datetime()));
        // Also accept numbers like `.01`, which TOML does not.
        let number = self.value.parse::<f64>().ok().filter(|_| !is_string_key);
        let value = value.or(number.filter(|number| number.is_finite()).map(Value::from));
        let is_parameter = self.key().starts_with("python.parameters.");
        let value = value.unwrap_or_else(|| match self.value.as_str() {
            // In Python, the string "False" would count as true.
            text @ ("True" | "False") if is_parameter => (text == "True").into(),
            text => text.into(),
        });
        table.insert(&self.name, Item::Value(value));
        Ok(())
    }

    /// Changes one option in the list `python.arguments`.
    fn apply_to_script_arguments(&self, document: &mut DocumentMut) -> Result<(), Diagnostic> {
        let error = |headline| Diagnostic::error(Code::INVALID_USAGE, headline);
        let python = document.as_table_mut().get_mut("python");
        let python = python.and_then(Item::as_table_like_mut);
        let python = python.ok_or_else(|| error("the spec has no [python] section"))?;
        let list = python.get("arguments").and_then(Item::as_array);
        let word = |value: &Value| value.as_str().map(str::to_owned);
        let words: Option<Vec<String>> = list.into_iter().flatten().map(word).collect();
        let mut words =
            words.ok_or_else(|| error("every item of python.arguments must be a quoted string"))?;
        // Rejoin the parts after `python.arguments`: option names of the Hydra library contain
        // dots.
        let parts = self.tables.iter().chain([&self.name]).skip(2);
        let name = Vec::from_iter(parts.map(Key::get)).join(".");
        let quoted = self.value.parse::<Value>().ok();
        let value = quoted.as_ref().and_then(Value::as_str);
        script_arguments::set(&mut words, &name, value.unwrap_or(&self.value))?;
        python.insert("arguments", Item::Value(Value::from_iter(words)));
        Ok(())
    }
}

impl FromStr for Setting {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let syntax_error =
            || "expected KEY=VALUE, for example optimizer.learning_rate=0.01".to_owned();
        let (key, value) = text.split_once('=').ok_or_else(syntax_error)?;
        let mut tables = Key::parse(key.trim()).map_err(|_| syntax_error())?;
        Ok(Self {
            name: tables.pop().ok_or_else(syntax_error)?,
            tables,
            value: value.trim().to_owned(),
        })
    }
}

impl fmt::Display for Setting {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.key(), self.value)
    }
}

/// `--spares N`, which is short for `--set elastic.spares=N`.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct SparesFlag {
    /// Spare workers, in addition to --workers, that take over at once from a lost or slow one.
    /// Sets elastic.spares.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(..=i64::from(MAX_SPARES)))]
    spares: Option<u32>,
}

impl SparesFlag {
    /// Returns `settings` plus this flag's setting, which comes last so that it takes precedence.
    #[must_use]
    pub fn added_to(&self, settings: &[Setting]) -> Vec<Setting> {
        let setting = self.spares.map(|spares| Setting {
            tables: vec![Key::new("elastic")],
            name: Key::new("spares"),
            value: spares.to_string(),
        });
        settings.iter().cloned().chain(setting).collect()
    }
}

/// Parses and validates a spec file after applying `settings` in order.
///
/// # Errors
/// If the resulting spec or the key of a setting is invalid.
pub fn parse_spec(bytes: &[u8], file_name: &str, settings: &[Setting]) -> anyhow::Result<JobSpec> {
    let is_edited = !settings.is_empty() && bytes.len() <= MAX_SPEC_BYTES;
    let text = is_edited
        .then(|| decode_text(bytes, file_name).ok())
        .flatten();
    // If the text is not valid TOML, let the normal parser report it.
    let Some(mut document) = text.and_then(|text| text.parse::<DocumentMut>().ok()) else {
        return Ok(convoy_toml_files::parse(bytes, file_name)?);
    };
    apply_all(settings, &mut document)?;
    let name = format!("{file_name} with --set");
    convoy_toml_files::parse(document.to_string().as_bytes(), &name).map_err(|mut errors| {
        let unedited = JobSpec::parse(bytes, file_name).err();
        let in_file = unedited
            .as_ref()
            .map_or(&[][..], |errors| errors.diagnostics());
        for error in errors.diagnostics_mut() {
            *error.place_mut() = origin(error, settings, in_file, &name);
        }
        errors.into()
    })
}

/// Where an error in the edited text came from: a flag, a line of the file, or else both together,
/// which are called `name`. Positions in the edited text would mean nothing to the user.
fn origin(error: &Diagnostic, settings: &[Setting], in_file: &[Diagnostic], name: &str) -> Place {
    let key_of = |error: &Diagnostic| error.place.as_ref()?.key.clone();
    let is_within = |inner: &str, outer: &str| {
        let rest = inner.strip_prefix(outer);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
    };
    let key = key_of(error);
    let is_same = |other: &&Diagnostic| other.headline == error.headline && key_of(other) == key;
    let place_in_file = in_file
        .iter()
        .find(is_same)
        .and_then(|same| same.place.as_deref());
    let setting = settings.iter().rfind(|setting| {
        let (set, key) = (setting.key(), key.as_deref().unwrap_or_default());
        // A flag also creates the tables on the way to its key.
        let made_table = error.code == Code::UNKNOWN_KEY && place_in_file.is_none();
        is_within(key, &set) || (made_table && is_within(&set, key))
    });
    let file = match (setting, place_in_file) {
        (Some(setting), _) => format!("--set {setting}"),
        (None, Some(place)) => return place.clone(),
        (None, None) => name.to_owned(),
    };
    Place {
        file: Some(file),
        key,
        ..Place::default()
    }
}

fn apply_all(settings: &[Setting], document: &mut DocumentMut) -> Result<(), UsageError> {
    for setting in settings {
        setting.apply(document)?;
    }
    accepted::accept_keys(settings, document);
    remove_overridden_epochs(settings, document)
}

/// Removes `training.epochs` if `training.steps` is set, since that overrides it. Fails if the user
/// set the epochs with `--set`, which would have no effect.
fn remove_overridden_epochs(
    settings: &[Setting],
    document: &mut DocumentMut,
) -> Result<(), UsageError> {
    let training = document.as_table_mut().get_mut("training");
    let Some(training) = training.and_then(Item::as_table_like_mut) else {
        return Ok(());
    };
    if !training.contains_key("steps") {
        return Ok(());
    }
    let sets_epochs =
        |setting: &&Setting| setting.key() == "training.epochs" && !setting.value.is_empty();
    if let Some(setting) = settings.iter().find(sets_epochs) {
        let headline = format!("--set {setting}: this job trains by steps");
        return Err(UsageError::new(headline).hint("set training.steps instead"));
    }
    training.remove("epochs");
    Ok(())
}

/// Whether the spec text sets this key once `settings` are applied. A parsed spec can't show that,
/// because a missing key gets its default.
#[must_use]
pub fn has_key(text: &str, settings: &[Setting], table: &str, key: &str) -> bool {
    let edited = edited_text(text, settings).unwrap_or_default();
    let document: DocumentMut = edited.parse().unwrap_or_default();
    document
        .get(table)
        .and_then(|table| table.get(key))
        .is_some()
}

/// Applies `settings` to the text of a spec, keeping its other lines and comments.
///
/// # Errors
/// If `text` is not TOML, or the key of a setting is invalid.
pub fn edited_text(text: &str, settings: &[Setting]) -> anyhow::Result<String> {
    let mut document: DocumentMut = text.parse()?;
    apply_all(settings, &mut document)?;
    Ok(document.to_string())
}

/// Serializes a spec as TOML, without its references to uploaded inputs.
///
/// # Errors
/// If a path is not UTF-8, or a number is out of TOML's range.
pub fn spec_text(spec: &JobSpec) -> anyhow::Result<String> {
    let mut spec = spec.clone();
    spec.inputs.clear();
    let mut document: DocumentMut = toml::to_string(&spec)?.parse()?;
    for key in spec.unused_keys() {
        match key.split_once('.') {
            Some((table, key)) => document[table][key] = Item::None,
            None => document[key] = Item::None,
        }
    }
    Ok(document.to_string())
}

#[cfg(test)]
mod tests {
    use convoy_common::spec::ScheduleName;

    use super::*;

    const SPEC: &str = include_str!("../../../deploy/examples/fashion-mnist.toml");

    fn spec_with(settings: &[&str]) -> anyhow::Result<JobSpec> {
        let settings = Vec::from_iter(settings.iter().map(|text| text.parse().unwrap()));
        parse_spec(SPEC.as_bytes(), "job.toml", &settings)
    }

    #[test]
    fn epochs_cannot_be_set_for_a_job_that_trains_by_steps() {
        let by_steps = edited_text(SPEC, &["training.steps=500".parse().unwrap()]).unwrap();
        assert!(!has_key(&by_steps, &[], "training", "epochs"));
        let epochs = ["training.epochs=3".parse().unwrap()];
        let error = parse_spec(by_steps.as_bytes(), "job.toml", &epochs).unwrap_err();
        assert!(error.to_string().contains("set training.steps instead"));
    }

    #[test]
    fn values_parse_as_toml_or_else_as_strings_and_the_last_one_wins() {
        let spec = spec_with(&[
            "training.epochs=1",
            "training.epochs = 7",
            "name=2026-12-27",
            "schedule.name=constant",
            "data.mean=[0.5]",
            "env.MY_VARIABLE=a=b",
            "env.LEVEL=4",
            "optimizer.learning_rate=.5",
        ]);
        let spec = spec.unwrap();
        assert_eq!((spec.training.epochs, &*spec.name), (7, "2026-12-27"));
        assert_eq!(spec.schedule.name, ScheduleName::Constant);
        assert_eq!(spec.data.unwrap().mean, [0.5]);
        assert_eq!(spec.optimizer.unwrap().learning_rate.to_string(), "0.5");
        assert_eq!([&spec.env["MY_VARIABLE"], &spec.env["LEVEL"]], ["a=b", "4"]);
    }

    #[test]
    fn empty_value_removes_a_key_that_must_exist() {
        let spec = spec_with(&["optimizer.clip_norm=1", "optimizer.clip_norm="]).unwrap();
        assert_eq!(spec, spec_with(&[]).unwrap());
        for missing in ["optimizer.clip_nrom=", "nothing.name="] {
            let error = spec_with(&[missing]).unwrap_err().to_string();
            assert!(error.contains("no such key"), "{error}");
        }
    }

    #[test]
    fn spec_round_trips_through_its_text() {
        let spec = spec_with(&["data.mean=[0.1]", "env.A=b"]).unwrap();
        let text = spec_text(&spec).unwrap();
        assert_eq!(parse_spec(text.as_bytes(), "fork.toml", &[]).unwrap(), spec);
    }

    #[test]
    fn parameters_of_a_script_keep_their_types_through_the_text() {
        let text = "name = 'a'\npython.script = 'a.py'\ncheckpoints.folder = 'c'\n\
                    training = { epochs = 1, global_batch = 4 }";
        let settings = [
            "rate=1.0",
            "depth=2",
            "flip=False",
            "root=/a",
            "head.sizes=[1, 2]",
        ];
        let settings = settings.map(|text| format!("python.parameters.{text}").parse().unwrap());
        let spec = parse_spec(text.as_bytes(), "a.toml", &settings).unwrap();
        assert_eq!(
            serde_json::to_string(&spec.python.as_ref().unwrap().parameters).unwrap(),
            r#"{"depth":2,"flip":false,"head":{"sizes":[1,2]},"rate":1.0,"root":"/a"}"#
        );
        let text = spec_text(&spec).unwrap();
        assert_eq!(parse_spec(text.as_bytes(), "fork.toml", &[]).unwrap(), spec);
    }

    #[test]
    fn unknown_key_gets_the_same_error_as_in_a_file() {
        let error = spec_with(&["optimizer.learning_rat=1"])
            .unwrap_err()
            .to_string();
        let expected = "--set optimizer.learning_rat=1: optimizer.learning_rat: unknown key";
        assert!(error.starts_with(expected), "{error}");
        assert_eq!(error.lines().count(), 1, "{error}");
        let error = spec_with(&["name.first=1"]).unwrap_err().to_string();
        assert!(error.contains("name is not a table"), "{error}");
        assert!("epochs".parse::<Setting>().is_err());
    }
}
