//! Converts a document's JSON schema into a [`Shape`], the typed subset of the schema that TOML is
//! validated against.
//!
//! Some keys of a table depend on a *selector*: a sibling key with an enum value, such as `format`
//! in `[data]`.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use schemars::generate::SchemaSettings;
use serde_json::Value;

use super::format::StringFormat;

/// The JSON schema (draft 2020-12) of a document.
pub(crate) fn json_schema<D: JsonSchema>() -> Value {
    let settings =
        SchemaSettings::draft2020_12().with(|settings| settings.inline_subschemas = true);
    settings
        .into_generator()
        .into_root_schema_for::<D>()
        .to_value()
}

/// Whether every key of a document has a type whose values can be checked. Each kind of document
/// asserts this in a test.
#[must_use]
pub fn is_schema_supported<D: JsonSchema>() -> bool {
    Shape::from_schema(&json_schema::<D>()).is_supported()
}

/// The expected type and range of a value.
#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Shape {
    Bool,
    Text,
    /// A string with a format.
    Formatted(StringFormat),
    /// One of these names.
    Enum(Vec<String>),
    /// An integer with inclusive bounds.
    Integer(i128, i128),
    /// A finite number with inclusive bounds.
    Number(f64, f64),
    /// Element shape, minimum length and maximum length.
    List(Box<Shape>, usize, usize),
    /// Any keys, values of one shape.
    Map(Box<Shape>),
    /// These keys only.
    Table(BTreeMap<String, Field>),
    /// Any value that JSON can hold.
    Any,
    /// Not checked here; left to deserialization.
    Unsupported,
}

/// One key of a table.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Field {
    pub(crate) shape: Shape,
    /// Whether the key is required wherever `condition` allows it.
    pub(super) required: bool,
    /// The sibling keys of which any one makes this required key optional.
    pub(super) optional_with: Vec<String>,
    /// `None` if the key is always allowed.
    pub(super) condition: Option<KeyCondition>,
    pub(super) description: String,
}

/// Allows a key only if the value of `selector` is one of `names`.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct KeyCondition {
    pub(super) selector: String,
    pub(super) names: Vec<String>,
    /// The subset of `names` for which a required key may be omitted.
    pub(super) optional_for: Vec<String>,
}

impl Shape {
    /// `schema` must not contain references.
    pub(crate) fn from_schema(schema: &Value) -> Self {
        if let Some(names) = enum_names(schema) {
            return Self::Enum(names);
        }
        match type_name(schema) {
            Some("boolean") => Self::Bool,
            Some("string") => schema
                .get("format")
                .and_then(Value::as_str)
                .and_then(|name| name.parse().ok())
                .map_or(Self::Text, Self::Formatted),
            Some("integer") => {
                let (min, max) = format_bounds(schema);
                Self::Integer(
                    bound(schema, "minimum").unwrap_or(min),
                    bound(schema, "maximum").unwrap_or(max),
                )
            }
            Some("number") => {
                let float = |key: &str| schema.get(key).and_then(Value::as_f64);
                Self::Number(
                    float("minimum").unwrap_or(f64::MIN),
                    float("maximum").unwrap_or(f64::MAX),
                )
            }
            Some("array") => {
                let size =
                    |key: &str| bound(schema, key).and_then(|size| usize::try_from(size).ok());
                let items = schema
                    .get("items")
                    .map_or(Self::Unsupported, Self::from_schema);
                Self::List(
                    Box::new(items),
                    size("minItems").unwrap_or(0),
                    size("maxItems").unwrap_or(usize::MAX),
                )
            }
            Some("object") => Self::from_object_schema(schema),
            // The schema `true` accepts every value.
            None if *schema == Value::Bool(true) => Self::Any,
            Some(_) | None => Self::Unsupported,
        }
    }

    /// An object with fixed `properties` and no others is a `Table`. One with only
    /// `additionalProperties` is a `Map`.
    fn from_object_schema(schema: &Value) -> Self {
        match (schema.get("properties"), schema.get("additionalProperties")) {
            (Some(Value::Object(properties)), Some(Value::Bool(false))) => {
                let required = strings(schema.get("required"));
                let cases = parse_cases(schema);
                let fields = properties.iter().map(|(key, field)| {
                    let description = field
                        .get("description")
                        .and_then(Value::as_str)
                        .unwrap_or_default();
                    let name = key.as_str();
                    let required_by_case = cases.iter().any(|case| case.required.contains(&name));
                    let optional_with = alternatives_to(name, schema);
                    let field = Field {
                        shape: Self::from_schema(field),
                        // `required` is true if the key is required in any situation.
                        // `optional_with` and `condition` record the exceptions.
                        required: required_by_case
                            || required.contains(&name)
                            || !optional_with.is_empty(),
                        optional_with,
                        condition: key_condition(name, &cases),
                        description: description.to_owned(),
                    };
                    (key.clone(), field)
                });
                Self::Table(fields.collect())
            }
            (None, Some(values)) => Self::Map(Box::new(Self::from_schema(values))),
            (_, _) => Self::Unsupported,
        }
    }

    /// Whether the dotted `path` leads to a table.
    pub(super) fn has_table_at(&self, path: &str) -> bool {
        let shape = path.split('.').try_fold(self, |shape, key| {
            let Self::Table(fields) = shape else {
                return None;
            };
            fields.get(key).map(|field| &field.shape)
        });
        matches!(shape, Some(Self::Table(_) | Self::Map(_)))
    }

    /// The dotted paths below this table that end in `key`.
    pub(super) fn paths_to(&self, key: &str) -> Vec<String> {
        let Self::Table(fields) = self else {
            return Vec::new();
        };
        let nested = fields.iter().flat_map(|(name, field)| {
            field
                .shape
                .paths_to(key)
                .into_iter()
                .map(move |path| format!("{name}.{path}"))
        });
        let direct = fields.contains_key(key).then(|| key.to_owned());
        direct.into_iter().chain(nested).collect()
    }
}

impl Shape {
    /// Whether no part of the shape is `Unsupported`.
    fn is_supported(&self) -> bool {
        match self {
            Self::Unsupported => false,
            Self::Table(fields) => fields.values().all(|field| field.shape.is_supported()),
            Self::List(element, ..) | Self::Map(element) => element.is_supported(),
            Self::Bool | Self::Text | Self::Formatted(_) | Self::Enum(_) => true,
            Self::Integer(..) | Self::Number(..) | Self::Any => true,
        }
    }
}

/// The keys that are required and forbidden when `selector` has the value `name`.
struct Case<'a> {
    selector: &'a str,
    name: &'a str,
    required: Vec<&'a str>,
    forbidden: Vec<&'a str>,
}

/// Parses a table's `allOf`. Each entry has an `if` with a constant selector value, and a `then`
/// that requires some keys and forbids others with `false`. For example:
///
/// ```text
/// {"if":   {"properties": {"format": {"const": "cifar10"}}},
///  "then": {"required": ["folder"], "properties": {"train": false}}}
/// ```
fn parse_cases(schema: &Value) -> Vec<Case<'_>> {
    let all_of = schema.get("allOf").and_then(Value::as_array);
    all_of
        .into_iter()
        .flatten()
        .filter_map(parse_case)
        .collect()
}

/// The keys that can stand in for the required key `name`. The schema expresses this as a chain of
/// `if: {required: [other]}` and `else`, whose last `else` requires `name`. Empty if there is no
/// such chain. In a job spec, for example, either `command` or `python` can stand in for `model`.
fn alternatives_to(name: &str, mut schema: &Value) -> Vec<String> {
    let mut alternatives = Vec::new();
    while let Some(otherwise) = schema.get("else") {
        let keys = strings(schema.pointer("/if/required"));
        alternatives.extend(keys.into_iter().map(str::to_owned));
        if strings(otherwise.get("required")).contains(&name) {
            return alternatives;
        }
        schema = otherwise;
    }
    Vec::new()
}

fn parse_case(schema: &Value) -> Option<Case<'_>> {
    let (selector, constant) = schema
        .get("if")?
        .get("properties")?
        .as_object()?
        .iter()
        .next()?;
    let then = schema.get("then")?;
    let properties = then.get("properties").and_then(Value::as_object);
    let forbidden = properties.into_iter().flatten();
    Some(Case {
        selector,
        name: constant.get("const")?.as_str()?,
        required: strings(then.get("required")),
        forbidden: forbidden
            .filter(|(_, schema)| **schema == Value::Bool(false))
            .map(|(key, _)| key.as_str())
            .collect(),
    })
}

/// The condition under which `key` is allowed; `None` if no case forbids it.
fn key_condition(key: &str, cases: &[Case<'_>]) -> Option<KeyCondition> {
    // Any case that forbids the key identifies its selector. The selector's remaining cases give
    // the values that allow the key.
    let forbidding = cases.iter().find(|case| case.forbidden.contains(&key))?;
    let accepting = cases
        .iter()
        .filter(|case| case.selector == forbidding.selector && !case.forbidden.contains(&key));
    let name = |case: &Case<'_>| case.name.to_owned();
    let is_optional = |case: &&Case<'_>| !case.required.contains(&key);
    Some(KeyCondition {
        selector: forbidding.selector.to_owned(),
        names: accepting.clone().map(name).collect(),
        optional_for: accepting.filter(is_optional).map(name).collect(),
    })
}

/// The type, without the "null" of an optional value.
fn type_name(schema: &Value) -> Option<&str> {
    let declared = schema.get("type")?;
    let names = match declared.as_str() {
        Some(name) => vec![name],
        None => strings(Some(declared)),
    };
    names.into_iter().find(|name| *name != "null")
}

/// An enum's values. schemars emits `oneOf` constants for documented variants, and `enum`
/// otherwise.
fn enum_names(schema: &Value) -> Option<Vec<String>> {
    if let Some(Value::Array(variants)) = schema.get("oneOf") {
        let constant = |variant: &Value| {
            variant
                .get("const")
                .and_then(Value::as_str)
                .map(str::to_owned)
        };
        return variants.iter().map(constant).collect();
    }
    let names = strings(schema.get("enum"));
    (!names.is_empty()).then(|| names.into_iter().map(str::to_owned).collect())
}

fn strings(array: Option<&Value>) -> Vec<&str> {
    array
        .and_then(Value::as_array)
        .into_iter()
        .flatten()
        .filter_map(Value::as_str)
        .collect()
}

fn bound(schema: &Value, key: &str) -> Option<i128> {
    let number = schema.get(key)?;
    number
        .as_u64()
        .map(i128::from)
        .or_else(|| number.as_i64().map(i128::from))
}

/// The range of the integer type.
fn format_bounds(schema: &Value) -> (i128, i128) {
    match schema.get("format").and_then(Value::as_str) {
        Some("uint16") => (0, u16::MAX.into()),
        Some("uint32") => (0, u32::MAX.into()),
        Some("uint64") => (0, u64::MAX.into()),
        Some("int32") => (i32::MIN.into(), i32::MAX.into()),
        Some(_) | None => (i64::MIN.into(), i64::MAX.into()),
    }
}
