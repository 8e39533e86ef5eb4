//! Parses and validates TOML documents: job specs and configuration files.
//!
//! A struct is the only definition of a document. Keys, types, ranges and formats are checked
//! against the struct's derived JSON schema, and cross-field rules by [`Document::check_rules`].
//! All problems are reported at once, each with line, column, reason and the closest valid name.

mod advice;
mod describe;
mod encoding;
mod errors;
mod finding;
mod format;
mod key_path;
mod locate;
mod names;
mod other_tools;
mod paths;
mod shape;
mod shape_check;
mod syntax;

use std::path::PathBuf;

use garde::Validate;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use toml::de::DeTable;

use crate::diagnostic::Place;
use crate::limits::{MAX_SPEC_BYTES, MAX_SPEC_PROBLEMS};

use finding::Findings;
use locate::locate;
use names::normalize_enums;
use shape_check::check_shape;
use syntax::syntax_errors;

pub use encoding::decode_text;
pub use errors::DocumentErrors;
pub use finding::Finding;
pub(crate) use finding::quoted;
pub use key_path::KeyPath;
pub use paths::{expand_home, file_path, resolve_paths};
pub use shape::is_schema_supported;
pub(crate) use shape::{Shape, json_schema};

/// A struct that is read from a document.
pub trait Document: DeserializeOwned + JsonSchema + Validate<Context = ()> {
    /// What the document is called in messages: "job spec".
    const KIND: &'static str;

    /// All paths in the document. Every new path field must be added here.
    fn paths_mut(&mut self) -> Vec<&mut PathBuf>;

    /// Sets defaults that depend on other keys. The callback takes a table and a key, and returns
    /// whether the file sets that key.
    fn derive_defaults(&mut self, _has_key: impl Fn(&str, &str) -> bool) {}

    /// Reports keys that must be absent because of other keys. This suppresses further checks,
    /// which would ask to complete a table that has to go. The callback takes a dotted key.
    fn conflicting_keys(_has_key: impl Fn(&str) -> bool) -> Vec<Finding> {
        Vec::new()
    }

    /// Returns all violations of cross-field rules. Must tolerate out-of-range values.
    fn check_rules(&self) -> Vec<Finding>;
}

/// Parses and validates a document. `file_name` is only for messages.
///
/// # Errors
/// All problems, with source locations. Syntax errors suppress further checks, and cross-field
/// rules run only if the document deserializes.
pub fn parse<D: Document>(
    source: &(impl AsRef<[u8]> + ?Sized),
    file_name: &str,
) -> Result<D, DocumentErrors> {
    let source = source.as_ref();
    if source.len() > MAX_SPEC_BYTES {
        // The size is not known, since callers stop reading just after the limit.
        let reason = format!(
            "the file exceeds {MAX_SPEC_BYTES} bytes, the limit for a {}",
            D::KIND
        );
        return Err(DocumentErrors::whole_file(file_name, reason));
    }
    let text = decode_text(source, file_name)?;
    let source = &*text;
    let (mut document, parse_errors) = DeTable::parse_recoverable(source);
    if !parse_errors.is_empty() {
        return Err(syntax_errors(source, file_name, D::KIND, &parse_errors));
    }
    let root = document.get_ref();
    let mut conflicts = Findings::default();
    conflicts.extend_unreported(D::conflicting_keys(|key| has_key(root, key)));
    if !conflicts.is_empty() {
        return Err(attach_locations(source, file_name, root, conflicts));
    }
    let shape = Shape::from_schema(&json_schema::<D>());
    normalize_enums(document.get_mut(), &shape);
    let mut findings = check_shape(document.get_ref(), &shape);
    // Deserialize even if the shape has errors, so that rule violations are reported with them.
    let deserialized = D::deserialize(toml::de::Deserializer::from(document.clone()));
    match deserialized {
        Ok(mut value) => {
            value.derive_defaults(|table, key| {
                has_key(document.get_ref(), &format!("{table}.{key}"))
            });
            findings.extend_unreported(validate_values(&value));
            if findings.is_empty() {
                return Ok(value);
            }
        }
        // Unreachable as long as the schema is as strict as the structs.
        Err(error) if findings.is_empty() => {
            return Err(syntax_errors(source, file_name, D::KIND, &[error]));
        }
        // The shape check has already reported why deserialization failed.
        Err(_) => {}
    }
    Err(attach_locations(
        source,
        file_name,
        document.get_ref(),
        findings,
    ))
}

/// The dotted path of the key that is called `name`, by Convoy or by other tools. Tables don't
/// count.
#[must_use]
pub fn find_key<D: Document>(name: &str) -> Option<String> {
    let shape = Shape::from_schema(&json_schema::<D>());
    let paths = shape.paths_to(other_tools::own_name(name).unwrap_or(name));
    paths.into_iter().find(|path| !shape.has_table_at(path))
}

/// Whether the document sets `key`, which is a top-level key or `table.key`.
fn has_key(root: &DeTable<'_>, key: &str) -> bool {
    let Some((table, key)) = key.split_once('.') else {
        return root.contains_key(key);
    };
    root.get(table)
        .is_some_and(|table| table.get_ref().get(key).is_some())
}

/// Validates a value that did not come from a file. `origin` replaces the file name in messages.
///
/// # Errors
/// All problems, without source locations.
pub(crate) fn check<D: Document>(value: &D, origin: &str) -> Result<(), DocumentErrors> {
    let mut findings = validate_values(value);
    if findings.is_empty() {
        return Ok(());
    }
    let omitted = findings.len().saturating_sub(MAX_SPEC_PROBLEMS);
    findings.truncate(MAX_SPEC_PROBLEMS);
    let problems = findings.into_iter().map(|finding| {
        let key = finding.paths.first().map(ToString::to_string);
        finding.into_diagnostic(Place::default(), key)
    });
    Err(DocumentErrors::new(origin, problems.collect(), omitted))
}

/// Runs the per-field validators, then the cross-field rules.
fn validate_values<D: Document>(value: &D) -> Vec<Finding> {
    let report = value.validate().err();
    let field_findings = report.iter().flat_map(garde::Report::iter);
    let field_findings = field_findings
        .map(|(path, error)| Finding::value(KeyPath::parse(&path.to_string()), error.message()));
    let mut findings: Vec<Finding> = field_findings.collect();
    findings.extend(value.check_rules());
    findings
}

fn attach_locations(
    source: &str,
    file_name: &str,
    document: &DeTable<'_>,
    findings: Findings,
) -> DocumentErrors {
    let (findings, omitted) = findings.into_parts();
    let problems = findings.into_iter().map(|finding| {
        let (span, path) = locate(document, &finding);
        // A missing top-level key has no span.
        let place = if span.is_empty() {
            errors::start_of_file()
        } else {
            errors::place_of_span(source, span)
        };
        let key = path.map(KeyPath::to_string);
        finding.into_diagnostic(place, key)
    });
    DocumentErrors::new(file_name, problems.collect(), omitted)
}
