//! Validates a TOML document against its [`Shape`] (keys, types and ranges), collecting all errors.
//! A *selector* is an enum key, such as `format`, whose value determines which sibling keys are
//! allowed.

use std::collections::{BTreeMap, BTreeSet};

use toml::de::{DeInteger, DeTable, DeValue};

use super::advice::{missing_hint, unknown_key_hint, unknown_name_hint, wrong_type_hint};
use super::describe::{describe_shape, describe_value};
use super::finding::{Finding, Findings, quoted};
use super::key_path::KeyPath;
use super::other_tools::{own_name, pixel_scale_hint};
use super::shape::{Field, KeyCondition, Shape};
use crate::nearest::nearest;

/// Returns all mismatches between `document` and `root`.
pub(super) fn check_shape(document: &DeTable<'_>, root: &Shape) -> Findings {
    let mut check = ShapeCheck {
        root,
        findings: Findings::default(),
        missing: Vec::new(),
        suggested: BTreeSet::new(),
    };
    if let Shape::Table(fields) = root {
        check.check_table(&KeyPath::default(), document, fields);
    }
    for finding in check.missing {
        if !check.suggested.contains(&finding.paths[0]) {
            check.findings.push(finding);
        }
    }
    check.findings
}

struct ShapeCheck<'a> {
    root: &'a Shape,
    findings: Findings,
    /// The required keys that are absent. Those in `suggested` are not reported a second time.
    missing: Vec<Finding>,
    /// The keys for which an unknown key is probably a mistake.
    suggested: BTreeSet<KeyPath>,
}

impl ShapeCheck<'_> {
    /// Checks the keys that are present, then reports the required ones that are missing.
    fn check_table(
        &mut self,
        path: &KeyPath,
        table: &DeTable<'_>,
        fields: &BTreeMap<String, Field>,
    ) {
        for (key, value) in table.iter() {
            let key_path = path.key(key.get_ref());
            match fields.get(key.get_ref().as_ref()) {
                Some(field) => match applicability(field, table, fields) {
                    Applicability::Allowed | Applicability::Unknown => {
                        self.check_value(&key_path, value.get_ref(), &field.shape);
                    }
                    Applicability::Forbidden(condition, name) => {
                        self.report_forbidden_key(
                            key_path,
                            condition,
                            name,
                            &allowed_keys(table, fields),
                        );
                    }
                },
                None => self.report_unknown_key(path, key.get_ref(), table, fields),
            }
        }
        for (key, field) in fields {
            if field.required
                && !is_optional_here(field, table)
                && applicability(field, table, fields) == Applicability::Allowed
                && !table.contains_key(key.as_str())
            {
                let reason = if matches!(field.shape, Shape::Table(_)) {
                    "this table is missing"
                } else {
                    "this key is missing"
                };
                let hint = missing_hint(&path.key(key), field);
                self.missing
                    .push(Finding::value(path.key(key), reason).note(hint));
            }
        }
    }

    /// Reports a key that is not allowed when its selector has the value `name`.
    fn report_forbidden_key(
        &mut self,
        path: KeyPath,
        condition: &KeyCondition,
        name: &str,
        valid_keys: &[&str],
    ) {
        let KeyCondition {
            selector, names, ..
        } = condition;
        let names: Vec<String> = names.iter().map(|name| format!("{name:?}")).collect();
        let reason = format!(
            "applies to {selector} = {}, not to {name:?}",
            names.join(" or ")
        );
        let note = format!(
            "valid keys with {selector} = {name:?}: {}",
            valid_keys.join(", ")
        );
        self.findings.push(Finding::key(path, reason).note(note));
    }

    /// Reports an unknown key of the table at `path`. An exact name, even in another table, is a
    /// better suggestion than a similar one, unless a table resembles one that is absent here.
    fn report_unknown_key(
        &mut self,
        path: &KeyPath,
        key: &str,
        table: &DeTable<'_>,
        fields: &BTreeMap<String, Field>,
    ) {
        if let Some(hint) = unknown_key_hint(&path.key(key)) {
            self.findings
                .push(Finding::key(path.key(key), "unknown key").note(hint));
            return;
        }
        let valid = allowed_keys(table, fields);
        let here = |name: &str| (name.to_owned(), path.key(name));
        let exact = |name: &str| {
            if fields.contains_key(name) {
                return valid.contains(&name).then(|| here(name));
            }
            let dotted = self.root.paths_to(name).into_iter().next()?;
            Some((dotted.clone(), KeyPath::parse(&dotted)))
        };
        let absent = valid.iter().filter(|name| !table.contains_key(**name));
        let is_table = table
            .get(key)
            .is_some_and(|value| value.get_ref().is_table());
        let absent_tables = absent
            .clone()
            .copied()
            .filter(|name| is_table && has_table(fields, name));
        let suggestion = nearest(key, absent_tables)
            .map(here)
            .or_else(|| exact(key))
            .or_else(|| exact(own_name(key)?))
            .or_else(|| nearest(key, absent.copied()).map(here));
        self.findings.push(match suggestion {
            Some((name, suggested)) => {
                let needs_table = !is_table
                    && suggested.segments().len() == 1
                    && matches!(self.root, Shape::Table(top) if has_table(top, &name));
                self.suggested.insert(suggested);
                let reason = format!("unknown key; did you mean `{name}`?");
                let hint = format!("`{name}` is a table: write its keys below a line [{name}]");
                Finding::key(path.key(key), reason).notes(needs_table.then_some(hint))
            }
            None => Finding::key(path.key(key), "unknown key")
                .note(format!("valid keys here: {}", valid.join(", "))),
        });
    }

    fn check_value(&mut self, path: &KeyPath, value: &DeValue<'_>, shape: &Shape) {
        match (shape, value) {
            (Shape::Table(fields), DeValue::Table(table)) => self.check_table(path, table, fields),
            (Shape::Map(element), DeValue::Table(table)) => {
                for (key, value) in table.iter() {
                    self.check_value(&path.key(key.get_ref()), value.get_ref(), element);
                }
            }
            (Shape::List(element, min, max), DeValue::Array(values)) => {
                if !(*min..=*max).contains(&values.len()) {
                    let expected = if min == max {
                        min.to_string()
                    } else {
                        format!("{min} to {max}")
                    };
                    let reason = format!("must have {expected} values (got {})", values.len());
                    self.findings.push(Finding::value(path.clone(), reason));
                }
                for (index, value) in values.iter().enumerate() {
                    self.check_value(&path.index(index), value.get_ref(), element);
                }
            }
            (Shape::Any, value) if !fits_json(value) => {
                let reason =
                    "must not contain a date, a time, inf, nan or an integer beyond 64 bits";
                let finding = Finding::value(path.clone(), reason);
                self.findings.push(finding.note("write it as a string"));
            }
            (shape, value) => {
                if let Err((reason, note)) = check_scalar(shape, value) {
                    let note = note
                        .or_else(|| pixel_scale_hint(path, value))
                        .or_else(|| wrong_type_hint(path, shape, value));
                    let finding = Finding::value(path.clone(), reason).notes(note);
                    self.findings
                        .push(finding.notes(unknown_name_hint(path, value)));
                }
            }
        }
    }
}

fn has_table(fields: &BTreeMap<String, Field>, name: &str) -> bool {
    fields
        .get(name)
        .is_some_and(|field| matches!(field.shape, Shape::Table(_)))
}

/// Whether a key is allowed, given the value of its selector.
#[derive(Debug, PartialEq)]
enum Applicability<'a> {
    Allowed,
    /// The selector is itself missing or invalid.
    Unknown,
    /// Holds the violated condition and the selector's value.
    Forbidden(&'a KeyCondition, &'a str),
}

fn applicability<'a>(
    field: &'a Field,
    table: &'a DeTable<'_>,
    fields: &BTreeMap<String, Field>,
) -> Applicability<'a> {
    let Some(condition) = &field.condition else {
        return Applicability::Allowed;
    };
    // The selector's expected shape, and its value in this table.
    let selector = fields.get(&condition.selector).map(|field| &field.shape);
    let name = table
        .get(condition.selector.as_str())
        .and_then(|value| value.get_ref().as_str());
    match (selector, name) {
        (Some(Shape::Enum(names)), Some(name)) if names.iter().any(|known| known == name) => {
            if condition.names.iter().any(|accepted| accepted == name) {
                Applicability::Allowed
            } else {
                Applicability::Forbidden(condition, name)
            }
        }
        (_, _) => Applicability::Unknown,
    }
}

/// Whether another key in `table` makes this otherwise required key optional.
fn is_optional_here(field: &Field, table: &DeTable<'_>) -> bool {
    let mut alternatives = field.optional_with.iter();
    if alternatives.any(|key| table.contains_key(key.as_str())) {
        return true;
    }
    field.condition.as_ref().is_some_and(|condition| {
        let selector = table.get(condition.selector.as_str());
        let name = selector.and_then(|value| value.get_ref().as_str());
        condition
            .optional_for
            .iter()
            .any(|optional| Some(&**optional) == name)
    })
}

/// The keys that no selector in `table` rules out.
fn allowed_keys<'f>(table: &DeTable<'_>, fields: &'f BTreeMap<String, Field>) -> Vec<&'f str> {
    let is_allowed = |field| {
        !matches!(
            applicability(field, table, fields),
            Applicability::Forbidden(..)
        )
    };
    fields
        .iter()
        .filter(|(_, field)| is_allowed(field))
        .map(|(key, _)| key.as_str())
        .collect()
}

/// Checks a scalar against `shape`. The error is a reason and an optional hint.
fn check_scalar(shape: &Shape, value: &DeValue<'_>) -> Result<(), (String, Option<String>)> {
    match (shape, value) {
        (Shape::Any | Shape::Unsupported, _)
        | (Shape::Bool, DeValue::Boolean(_))
        | (Shape::Text, DeValue::String(_)) => Ok(()),
        (Shape::Enum(names), DeValue::String(text)) => check_enum_value(names, text),
        (Shape::Formatted(format), DeValue::String(text)) => format.check(text).map_err(|reason| {
            let (expected, actual) = (format.description(), quoted(text));
            (format!("must be {expected} (got {actual}): {reason}"), None)
        }),
        (Shape::Integer(min, max), DeValue::Integer(integer)) => match parse_integer(integer) {
            Some(number) if (*min..=*max).contains(&number) => Ok(()),
            Some(_) | None => Err((format!("must be from {min} to {max} (got {integer})"), None)),
        },
        (Shape::Number(min, max), DeValue::Integer(integer)) => check_number(
            *min,
            *max,
            integer,
            parse_integer(integer).map(|number| number as f64),
        ),
        (Shape::Number(min, max), DeValue::Float(float)) => {
            check_number(*min, *max, float, float.as_str().parse().ok())
        }
        // A number or boolean that was written in quotes.
        (Shape::Integer(..) | Shape::Number(..) | Shape::Bool, DeValue::String(text))
            if parses_as(shape, text) =>
        {
            Err((
                format!("must be {} (got a string)", describe_shape(shape)),
                Some("remove the quotes".to_owned()),
            ))
        }
        (shape, value) => Err((
            format!(
                "must be {} (got {})",
                describe_shape(shape),
                describe_value(value)
            ),
            None,
        )),
    }
}

fn fits_json(value: &DeValue<'_>) -> bool {
    match value {
        DeValue::String(_) | DeValue::Boolean(_) => true,
        DeValue::Integer(integer) => i64::from_str_radix(integer.as_str(), integer.radix()).is_ok(),
        DeValue::Float(float) => float.as_str().parse().is_ok_and(f64::is_finite),
        DeValue::Datetime(_) => false,
        DeValue::Array(values) => values.iter().all(|value| fits_json(value.get_ref())),
        DeValue::Table(table) => table.values().all(|value| fits_json(value.get_ref())),
    }
}

fn check_enum_value(names: &[String], text: &str) -> Result<(), (String, Option<String>)> {
    if names.iter().any(|name| name == text) {
        return Ok(());
    }
    let reason = match nearest(text, names.iter().map(String::as_str)) {
        Some(name) => format!("unknown name {}; did you mean {name:?}?", quoted(text)),
        None => format!("unknown name {}", quoted(text)),
    };
    Err((reason, Some(format!("valid names: {}", names.join(", ")))))
}

fn check_number(
    min: f64,
    max: f64,
    literal: impl std::fmt::Display,
    number: Option<f64>,
) -> Result<(), (String, Option<String>)> {
    // This also rejects NaN.
    if number.is_some_and(|number| (min..=max).contains(&number)) {
        return Ok(());
    }
    Err((
        format!("must be from {min:?} to {max:?} (got {literal})"),
        None,
    ))
}

fn parse_integer(integer: &DeInteger<'_>) -> Option<i128> {
    i128::from_str_radix(integer.as_str(), integer.radix()).ok()
}

/// Whether the string would match `shape` without its quotes.
fn parses_as(shape: &Shape, text: &str) -> bool {
    match shape {
        Shape::Bool => text.parse::<bool>().is_ok(),
        Shape::Integer(..) => text.parse::<i128>().is_ok(),
        Shape::Number(..) => text.parse::<f64>().is_ok(),
        Shape::Text
        | Shape::Formatted(_)
        | Shape::Enum(_)
        | Shape::List(..)
        | Shape::Map(_)
        | Shape::Table(_)
        | Shape::Any
        | Shape::Unsupported => false,
    }
}
