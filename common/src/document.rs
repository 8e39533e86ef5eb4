//! TOML documents that are read into structs and checked, all of them in the same way: job specs and configuration files.
//!
//! The struct is the only description of a document. Its JSON schema is derived from it; unknown keys, types, ranges and
//! formats are checked against that schema, and what no single field can say is in [`Document::rules`]. Everything that is
//! wrong is told at once, each problem with line, column, reason and the nearest valid name.

mod encoding;
mod finding;
mod format;
mod key_path;
mod locate;
mod names;
mod paths;
mod problem;
mod shape;
mod shape_check;
mod syntax;

use std::path::PathBuf;

use garde::Validate;
use schemars::JsonSchema;
use serde::de::DeserializeOwned;
use toml::de::DeTable;

use crate::limits::{MAX_SPEC_BYTES, MAX_SPEC_PROBLEMS};

use finding::Findings;
use locate::locate;
use names::respell;
use shape_check::check_shape;
use syntax::syntax_errors;

pub use encoding::text_of;
pub use finding::Finding;
pub(crate) use finding::quoted;
pub(crate) use key_path::KeyPath;
pub(crate) use paths::file_path;
pub use paths::{expand_home, resolve_paths};
pub use problem::{DocumentErrors, Place, Problem};
pub(crate) use shape::{Shape, json_schema};

/// A struct that is read from a document.
pub trait Document: DeserializeOwned + JsonSchema + Validate<Context = ()> {
    /// What the document is called in messages: "job spec".
    const KIND: &'static str;

    /// Every path in it: a new key that holds one belongs here.
    fn paths_mut(&mut self) -> Vec<&mut PathBuf>;

    /// Sets the defaults that follow from other keys. `is_written` says whether the document has a
    /// key in a table.
    fn derive_defaults(&mut self, _is_written: impl Fn(&str, &str) -> bool) {}

    /// Every rule between keys that the values break. Values may be out of range: each rule bears that.
    fn rules(&self) -> Vec<Finding>;
}

/// Reads a document from the bytes of a file and checks all of it. `file_name` is only for messages.
///
/// # Errors
/// Everything that is wrong, each with its place. Syntax comes first: a document that does not parse is checked no
/// further. Rules between keys are checked where every single value could be read.
pub fn parse<D: Document>(
    source: &(impl AsRef<[u8]> + ?Sized),
    file_name: &str,
) -> Result<D, DocumentErrors> {
    let source = source.as_ref();
    if source.len() > MAX_SPEC_BYTES {
        let reason = format!(
            "{} bytes; a {} has at most {MAX_SPEC_BYTES}",
            source.len(),
            D::KIND
        );
        return Err(DocumentErrors::whole(file_name, reason));
    }
    let text = text_of(source, file_name)?;
    let source = &*text;
    let (mut document, syntax) = DeTable::parse_recoverable(source);
    if !syntax.is_empty() {
        return Err(syntax_errors(source, file_name, &syntax));
    }
    let shape = Shape::of(&json_schema::<D>());
    respell(document.get_mut(), &shape);
    let mut findings = check_shape(document.get_ref(), &shape);
    let read = D::deserialize(toml::de::Deserializer::from(document.clone()));
    match read {
        Ok(mut value) => {
            value.derive_defaults(|table, key| {
                let table = document.get_ref().get(table);
                table.is_some_and(|table| table.get_ref().get(key).is_some())
            });
            findings.push_new(findings_of(&value));
            if findings.is_empty() {
                return Ok(value);
            }
        }
        // Unreached as long as the schema tells all that the structs demand.
        Err(error) if findings.is_empty() => {
            return Err(syntax_errors(source, file_name, &[error]));
        }
        Err(_) => {}
    }
    Err(placed(source, file_name, document.get_ref(), findings))
}

/// Checks what was not read from a document. `origin` stands where a file's name would.
///
/// # Errors
/// Everything that is wrong; without places.
pub(crate) fn check<D: Document>(value: &D, origin: &str) -> Result<(), DocumentErrors> {
    let mut findings = findings_of(value);
    if findings.is_empty() {
        return Ok(());
    }
    let left_out = findings.len().saturating_sub(MAX_SPEC_PROBLEMS);
    findings.truncate(MAX_SPEC_PROBLEMS);
    let problems = findings.into_iter().map(|finding| Problem {
        path: finding
            .paths
            .first()
            .map(ToString::to_string)
            .unwrap_or_default(),
        reason: finding.reason,
        note: finding.note,
        place: None,
    });
    Err(DocumentErrors::new(origin, problems.collect(), left_out))
}

/// What is wrong with the values: each one's own range, then the rules between them.
fn findings_of<D: Document>(value: &D) -> Vec<Finding> {
    let report = value.validate().err();
    let single = report.iter().flat_map(garde::Report::iter);
    let single = single
        .map(|(path, error)| Finding::value(KeyPath::parse(&path.to_string()), error.message()));
    let mut findings: Vec<Finding> = single.collect();
    findings.extend(value.rules());
    findings
}

fn placed(
    source: &str,
    file_name: &str,
    document: &DeTable<'_>,
    findings: Findings,
) -> DocumentErrors {
    let (findings, left_out) = findings.into_parts();
    let problems = findings.into_iter().map(|finding| {
        let (span, path) = locate(document, &finding);
        // What is missing from the document itself stands on no line.
        let place = if span.is_empty() {
            Place::start()
        } else {
            Place::of(source, span)
        };
        let path = path.map(KeyPath::to_string).unwrap_or_default();
        Problem {
            path,
            reason: finding.reason,
            note: finding.note,
            place: Some(place),
        }
    });
    DocumentErrors::new(file_name, problems.collect(), left_out)
}
