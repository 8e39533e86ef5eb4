//! Tests of the JSON schema of job specs.

use serde_json::json;

use crate::document::is_schema_supported;
use crate::spec::{JobSpec, json_schema};

#[test]
fn the_schema_has_the_ranges_names_and_defaults_of_the_structs() {
    let schema = json_schema();
    let field = |table: &str, key: &str| schema["properties"][table]["properties"][key].clone();
    assert_eq!(schema["additionalProperties"], json!(false));
    assert_eq!(field("training", "data_shards")["maximum"], json!(4096));
    assert_eq!(field("training", "epochs")["minimum"], json!(1));
    assert_eq!(
        field("optimizer", "learning_rate")["maximum"],
        json!(1000.0)
    );
    assert_eq!(field("data", "mean")["items"]["maximum"], json!(1.0));
    assert_eq!(
        field("model", "name")["oneOf"][0]["const"],
        json!("small_cnn")
    );
    assert_eq!(field("elastic", "max_workers")["default"], json!(8));
    assert_eq!(schema["properties"]["name"]["maxLength"], json!(64));
}

#[test]
fn shape_check_supports_the_spec_schema() {
    assert!(is_schema_supported::<JobSpec>());
}
