//! Names expected and actual types in the words of error messages.

use toml::de::DeValue;

use super::shape::Shape;

pub(super) fn describe_shape(shape: &Shape) -> String {
    match shape {
        Shape::Bool => "true or false".to_owned(),
        Shape::Text => "a string".to_owned(),
        Shape::Formatted(format) => format.description().to_owned(),
        Shape::Enum(names) => format!("a string, one of {}", names.join(", ")),
        Shape::Integer(..) => "a whole number".to_owned(),
        Shape::Number(..) => "a number".to_owned(),
        Shape::List(element, ..) => {
            format!("a list in which each item is {}", describe_shape(element))
        }
        Shape::Map(_) | Shape::Table(_) => "a table".to_owned(),
        Shape::Any | Shape::Unsupported => "something else".to_owned(),
    }
}

pub(super) fn describe_value(value: &DeValue<'_>) -> &'static str {
    match value {
        DeValue::String(_) => "a string",
        DeValue::Integer(_) => "a whole number",
        DeValue::Float(_) => "a floating-point number",
        DeValue::Boolean(_) => "true or false",
        DeValue::Datetime(_) => "a date or time",
        DeValue::Array(_) => "a list",
        DeValue::Table(_) => "a table",
    }
}
