//! Converts the job spec to and from JSON, its wire format between processes.

use super::command::TRAINING_KEYS;
use super::{CommandSpec, JobSpec, SpecErrors};
use crate::document;
use crate::job_kind::JobKind;
use crate::limits::MAX_MESSAGE_BYTES;
use crate::redaction::MASK;

/// Replaces the file name in error messages.
const ORIGIN: &str = "job spec as JSON";

impl JobSpec {
    /// Serializes the spec as one line of JSON. Round-trips exactly, including floats.
    ///
    /// # Errors
    /// If a path is not UTF-8, which [`JobSpec::resolve_paths`] can cause.
    pub fn to_json(&self) -> Result<String, SpecErrors> {
        let json = match self.kind() {
            JobKind::Training => serde_json::to_string(self),
            JobKind::Command(_) => self.command_json(),
        };
        json.map_err(|error| SpecErrors::whole_file(ORIGIN, error.to_string()))
    }

    /// Serializes the spec of a `[command]` job, without the training keys, which it must not have.
    fn command_json(&self) -> serde_json::Result<String> {
        let mut json = serde_json::to_value(self)?;
        for key in TRAINING_KEYS {
            let (table, key) = match key.split_once('.') {
                Some((table, key)) => (&mut json[table], key),
                None => (&mut json, key),
            };
            if let Some(table) = table.as_object_mut() {
                table.remove(key);
            }
        }
        Ok(json.to_string())
    }

    /// Parses JSON and validates it like [`JobSpec::parse`], since the sender may run another
    /// version.
    ///
    /// # Errors
    /// The first deserialization error, or else all validation problems, without source locations.
    pub fn from_json(json: &str) -> Result<Self, SpecErrors> {
        let spec = Self::from_json_unchecked(json)?;
        spec.check()?;
        Ok(spec)
    }

    /// Parses a spec that may be [masked](crate::redaction::masked_spec). The result is for
    /// display, not for submission.
    ///
    /// # Errors
    /// As [`JobSpec::from_json`], except that masked values are accepted.
    pub fn from_masked_json(json: &str) -> Result<Self, SpecErrors> {
        let spec = Self::from_json_unchecked(json)?;
        // Validation rejects `MASK` as a value, so check a copy without the masked variables.
        let mut visible = spec.clone();
        visible.env.retain(|_, value| value != MASK);
        visible.check()?;
        Ok(spec)
    }

    fn from_json_unchecked(json: &str) -> Result<Self, SpecErrors> {
        if json.len() > MAX_MESSAGE_BYTES {
            return Err(SpecErrors::whole_file(
                ORIGIN,
                format!(
                    "{} bytes exceed the limit of {MAX_MESSAGE_BYTES}",
                    json.len()
                ),
            ));
        }
        let parse_error =
            |error: serde_json::Error| SpecErrors::whole_file(ORIGIN, error.to_string());
        let mut spec: Self = serde_json::from_str(json).map_err(parse_error)?;
        // Parse again as plain JSON, because the struct does not show which keys were present.
        let raw: serde_json::Value = serde_json::from_str(json).map_err(parse_error)?;
        check_keys(&raw, spec.kind()).map_err(|reason| SpecErrors::whole_file(ORIGIN, reason))?;
        document::Document::derive_defaults(&mut spec, |table, key| !raw[table][key].is_null());
        Ok(spec)
    }

    /// Validates a spec that was built or modified in code.
    ///
    /// # Errors
    /// All problems, without source locations.
    pub fn check(&self) -> Result<(), SpecErrors> {
        self.check_from(ORIGIN)
    }

    /// Like [`Self::check`]. Messages name `origin` as the source of the spec.
    ///
    /// # Errors
    /// All problems, without source locations.
    pub fn check_from(&self, origin: &str) -> Result<(), SpecErrors> {
        document::check(self, origin)
    }
}

/// Checks which keys are present, as the schema does for TOML.
fn check_keys(json: &serde_json::Value, kind: JobKind<&CommandSpec>) -> Result<(), String> {
    let has_key = |key: &&str| {
        json.pointer(&format!("/{}", key.replace('.', "/")))
            .is_some()
    };
    // serde also reads a struct from an array, which would hide its keys.
    if !json.is_object() {
        return Err("it must be an object".to_owned());
    }
    let problem = match kind {
        JobKind::Command(_) => {
            let conflict = TRAINING_KEYS.into_iter().find(has_key);
            conflict.map(|key| format!("`{key}` has no effect with `command`; remove it"))
        }
        JobKind::Training => {
            let missing = ["training", "checkpoints"]
                .into_iter()
                .find(|key| !has_key(key));
            missing.map(|key| format!("missing field `{key}`"))
        }
    };
    problem.map_or(Ok(()), Err)
}
