//! Generates `docs/reference/job-spec.md` from the output of `convoy schema`, and checks that it is
//! up to date.

use serde_json::Value;

use crate::fixture::TestDir;
use crate::generated_page::assert_up_to_date;

const INTRO: &str = "# Job spec

A job spec is a TOML file; `deploy/examples/fashion-mnist.toml` is a commented example.
`convoy validate FILE` checks one. This page is generated from the output of `convoy schema`.

For `convoy run`, relative paths start from the folder of the spec; for `convoy submit`, from the
`work_dir` of each node, except for uploads. `submit` [uploads](storage.md) `model.file` or
the folder of `python.script`, and the data and weights that no node has. `~` is your home folder.

Where a value is one of several names, letter case, `-` and `_` don't matter: `\"CIFAR-10\"` is
`\"cifar10\"`. The file is UTF-8, or UTF-16 with a byte-order mark. All this holds for configuration
files too.
";

#[test]
fn job_spec_page_matches_the_schema() {
    let output = TestDir::new().convoy(&["schema"]);
    let schema: Value = serde_json::from_str(&output.stdout).unwrap();
    assert_up_to_date("docs/reference/job-spec.md", &render_page(&schema));
}

fn render_page(schema: &Value) -> String {
    let is_section = |key: &Value| !key["properties"].is_null();
    let mut page = format!("{INTRO}\n{}", render_table(schema));
    for (name, section) in keys(schema).into_iter().filter(|(_, key)| is_section(key)) {
        page += &format!("\n## `[{name}]`\n\n{}\n\n", description(section));
        page += &render_table(section);
        for (inner, key) in keys(section).into_iter().filter(|(_, key)| is_section(key)) {
            page += &format!("\n### `[{name}.{inner}]`\n\n{}\n\n", description(key));
            page += &render_table(key);
        }
    }
    page
}

/// Renders the keys of a section, excluding its subsections.
fn render_table(section: &Value) -> String {
    let mut table = "| key | value | default | meaning |\n|---|---|---|---|\n".to_owned();
    for (name, key) in keys(section)
        .into_iter()
        .filter(|(_, key)| key["properties"].is_null())
    {
        let default = key.get("default").filter(|default| !default.is_null());
        let default = match default {
            _ if is_required(section, name) => "required".to_owned(),
            None => String::new(),
            Some(default) => format!("`{default}`"),
        };
        let (values, choices) = (describe_values(key), describe_choices(key));
        table += &format!(
            "| `{name}` | {values} | {default} | {}{choices} |\n",
            description(key)
        );
    }
    table
}

fn is_required(section: &Value, name: &str) -> bool {
    // `else` has the tables that are required without `[command]` and `[python]`.
    // `epochs` is there too, but `steps` can replace it.
    if name == "epochs" && section["if"]["required"][0] == "steps" {
        return false;
    }
    let otherwise = &section["else"];
    let lists = [
        &section["required"],
        &otherwise["required"],
        &otherwise["else"]["required"],
    ];
    let mut required = lists.into_iter().filter_map(Value::as_array).flatten();
    required.any(|key| key == name)
}

/// Returns the keys of a section, required ones first.
fn keys(section: &Value) -> Vec<(&str, &Value)> {
    let properties = section["properties"].as_object().into_iter().flatten();
    let keys = properties.filter(|(_, key)| key.is_object());
    let mut keys: Vec<_> = keys.map(|(name, key)| (name.as_str(), key)).collect();
    keys.sort_by_key(|(name, _)| !is_required(section, name));
    keys
}

fn describe_values(key: &Value) -> String {
    if let Some(choices) = key["oneOf"].as_array() {
        let choices = choices
            .iter()
            .map(|choice| format!("`{}`", choice["const"]));
        return choices.collect::<Vec<_>>().join(", ");
    }
    let types = [&key["type"], &key["type"][0]];
    let kind = types.into_iter().find_map(Value::as_str);
    let kind = match kind.unwrap_or_default() {
        "boolean" => "`true` or `false`",
        "string" => "text",
        "array" => "list",
        "object" => "table",
        number => number,
    };
    match (&key["minimum"], &key["maximum"]) {
        (Value::Null, _) => kind.to_owned(),
        (min, Value::Null) => format!("{kind}, at least {min}"),
        (min, max) => format!("{kind}, {min} to {max}"),
    }
}

fn describe_choices(key: &Value) -> String {
    let choices = key["oneOf"].as_array().into_iter().flatten();
    let choices =
        choices.map(|choice| format!("<br>`{}`: {}", choice["const"], description(choice)));
    choices.collect()
}

fn description(schema: &Value) -> String {
    let text = schema["description"].as_str().unwrap_or_default();
    text.replace('\n', " ").replace('|', "\\|")
}
