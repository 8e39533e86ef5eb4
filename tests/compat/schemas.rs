//! Released spec keys, HTTP routes and HTTP fields still exist, with their types.
//!
//! Each document is flattened into lines such as `spec.training.epochs type "integer"`. Additions
//! and reordering pass; a line that has disappeared fails.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::net::TcpStream;

use harness::coordinators::Coordinators;
use serde_json::Value;

use crate::release::{RELEASES, stdout};

fn fields(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}

/// JSON Schema writes a list of one element with or without brackets.
fn elements(value: &Value) -> &[Value] {
    match value.as_array() {
        Some(array) => array,
        None if value.is_null() => &[],
        None => std::slice::from_ref(value),
    }
}

fn flatten_schema(path: &str, schema: &Value) -> BTreeSet<String> {
    let mut lines = BTreeSet::from([path.to_owned()]);
    for (keyword, label) in [
        ("type", "type"),
        ("$ref", "type"),
        ("enum", "value"),
        ("const", "value"),
    ] {
        let values = elements(&schema[keyword]).iter();
        lines.extend(values.map(|value| format!("{path} {label} {value}")));
    }
    if !schema["default"].is_null() && !schema["default"].is_object() {
        lines.insert(format!("{path} default {}", schema["default"]));
    }
    for (name, property) in fields(&schema["properties"]) {
        lines.extend(flatten_schema(&format!("{path}.{name}"), property));
    }
    for (keyword, suffix) in [
        ("oneOf", ""),
        ("anyOf", ""),
        ("allOf", ""),
        ("items", "[]"),
        ("prefixItems", "[]"),
        ("additionalProperties", ".*"),
    ] {
        for child in elements(&schema[keyword])
            .iter()
            .filter(|child| child.is_object())
        {
            lines.extend(flatten_schema(&format!("{path}{suffix}"), child));
        }
    }
    lines
}

fn flatten_body(path: &str, body: &Value) -> BTreeSet<String> {
    let mut lines = BTreeSet::from([path.to_owned()]);
    for (media_type, content) in fields(&body["content"]) {
        lines.extend(flatten_schema(
            &format!("{path} {media_type}"),
            &content["schema"],
        ));
    }
    lines
}

fn flatten_operation(route: &str, operation: &Value) -> BTreeSet<String> {
    let mut lines = flatten_body(&format!("{route} request"), &operation["requestBody"]);
    lines.insert(format!("{route} id {}", operation["operationId"]));
    for parameter in elements(&operation["parameters"]) {
        let path = format!("{route} {} {}", parameter["in"], parameter["name"]);
        lines.extend(flatten_schema(&path, &parameter["schema"]));
    }
    for (status, response) in fields(&operation["responses"]) {
        lines.extend(flatten_body(&format!("{route} {status}"), response));
    }
    lines
}

/// Includes schema names and operation ids, which name the types and methods of generated clients.
fn flatten_openapi(document: &Value) -> BTreeSet<String> {
    let mut lines = BTreeSet::new();
    for (path, methods) in fields(&document["paths"]) {
        for (method, operation) in fields(methods) {
            lines.extend(flatten_operation(&format!("{method} {path}"), operation));
        }
    }
    for (name, schema) in fields(&document["components"]["schemas"]) {
        lines.extend(flatten_schema(name, schema));
    }
    lines
}

fn current_openapi() -> Value {
    let cluster = Coordinators::start();
    let address = cluster.endpoint(1).replace("http://", "");
    harness::eventually("the coordinator listens", || {
        TcpStream::connect(&address).is_ok()
    });
    let mut stream = TcpStream::connect(&address).unwrap();
    write!(
        stream,
        "GET /openapi.json HTTP/1.0\r\nHost: {address}\r\n\r\n"
    )
    .unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

#[test]
fn released_spec_keys_keep_their_types_values_and_defaults() {
    let schema = serde_json::from_str(&stdout(harness::convoy().arg("schema"))).unwrap();
    let current = flatten_schema("spec", &schema);
    for release in RELEASES {
        let mut released = flatten_schema("spec", &release.json("schema.json"));
        // The changelog has the upgrade step.
        released.remove("spec.python.edition default 1");
        release.assert_subset(&released, &current);
    }
}

#[test]
fn released_http_routes_and_fields_keep_their_types() {
    let current = flatten_openapi(&current_openapi());
    for release in RELEASES {
        release.assert_subset(&flatten_openapi(&release.json("openapi.json")), &current);
    }
}
