//! Accepts alternative spellings of enum values in TOML: "CIFAR-10" is `cifar10`, and "one-cycle"
//! is `one_cycle`. The document's `Shape` (its schema) says which values are enums.

use toml::de::{DeTable, DeValue};

use super::shape::Shape;

/// Rewrites every enum value to its canonical spelling, so that later code sees no others.
pub(super) fn normalize_enums(document: &mut DeTable<'_>, root: &Shape) {
    match root {
        Shape::Table(fields) => {
            for (key, value) in document.iter_mut() {
                if let Some(field) = fields.get(key.get_ref().as_ref()) {
                    normalize_value(value.get_mut(), &field.shape);
                }
            }
        }
        Shape::Map(element) => {
            for (_, value) in document.iter_mut() {
                normalize_value(value.get_mut(), element);
            }
        }
        // A table where the schema expects no table is left to the shape check.
        Shape::Bool | Shape::Text | Shape::Formatted(_) | Shape::Enum(_) | Shape::Any => {}
        Shape::Integer(..) | Shape::Number(..) | Shape::List(..) | Shape::Unsupported => {}
    }
}

fn normalize_value(value: &mut DeValue<'_>, shape: &Shape) {
    match (shape, value) {
        (Shape::Enum(names), DeValue::String(text)) => {
            if let Some(name) = names
                .iter()
                .find(|name| normalized_chars(name).eq(normalized_chars(text)))
            {
                *text = name.clone().into();
            }
        }
        (Shape::List(element, ..), DeValue::Array(values)) => {
            for value in values.iter_mut() {
                normalize_value(value.get_mut(), element);
            }
        }
        (shape, DeValue::Table(table)) => normalize_enums(table, shape),
        (_, _) => {}
    }
}

/// The name in lowercase, without '-' and '_'.
fn normalized_chars(name: &str) -> impl Iterator<Item = char> {
    let chars = name
        .chars()
        .filter(|character| !matches!(character, '-' | '_'));
    chars.map(|character| character.to_ascii_lowercase())
}
