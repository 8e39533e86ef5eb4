use std::path::PathBuf;

use serde_json::{Value as Json, json};
use tempfile::TempDir;

use super::*;

const IMAGES: [usize; 3] = [3, 12, 12];
const CLASSES: u32 = 4;

fn written(description: &Json) -> (TempDir, PathBuf) {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("net.graph");
    example::write_described(&path, &description.to_string(), IMAGES[0], CLASSES).unwrap();
    (folder, path)
}

fn opened() -> (TempDir, NetworkFile) {
    let (folder, path) = written(&example::description(IMAGES, CLASSES));
    (folder, NetworkFile::open(&path).unwrap())
}

/// What is said of a file in which the value at `pointer` is another one.
fn refused(pointer: &str, value: Json) -> String {
    let mut description = example::description(IMAGES, CLASSES);
    *description.pointer_mut(pointer).unwrap() = value;
    let (folder, path) = written(&description);
    let reason = NetworkFile::open(&path).unwrap_err().to_string();
    reason.replace(&format!("{}/", folder.path().display()), "")
}

#[test]
fn network_is_read_with_its_tensors_and_the_place_where_its_last_layer_begins() {
    let (_folder, mut file) = opened();
    assert_eq!(
        file.summary(),
        "example.py, 8 operations, 4 classes, 284 weights, images of 3x12x12; metrics error, confidence, f1"
    );
    assert_eq!(file.read("fc.weight").unwrap().shape, [4, 8]);
    let network = &file.network;
    let expected = Some(Split {
        // Dropout belongs to the last layer.
        first_call: 6,
        place: 15,
    });
    assert_eq!(Split::of(network, &network.training), expected);
    assert_eq!(Split::of(network, &network.evaluation), expected);
    let done = network.training.done();
    assert_eq!(done[0], [0], "the images");
    assert_eq!(done[1], [10]);
    assert!(done[7] == [16], "the scores stay: {done:?}");
}

#[test]
fn dropout_belongs_to_a_last_layer_that_runs_without_autocast() {
    let (_folder, file) = opened();
    for (entry, first_call) in [
        (json!(["autocast::enable", false]), 1),
        (json!(["grad::enable", true]), 4),
    ] {
        let calls = json!([
            ["aten::relu", {"at": 0}],
            ["aten::dropout", {"at": 2}, {"float": "0.5"}, true],
            entry,
            ["aten::to.dtype", {"at": 3}, 6, false, false, null],
            ["aten::linear", {"at": 5}, {"at": 1}, null],
        ]);
        let computation = json!({"inputs": [null, "fc.weight"], "calls": calls, "output": 6});
        let split = Split::of(&file.network, &serde_json::from_value(computation).unwrap());
        assert_eq!(split.unwrap().first_call, first_call);
    }
}

#[test]
fn values_of_calls_keep_their_bits() {
    let call = json!(["aten::x", null, true, -3, {"float": "0.1"}, {"float": "-inf"}, "tanh", [1, {"at": 2}], {"device": true}]);
    let call: Call = serde_json::from_value(call).unwrap();
    let expected = [
        Value::None,
        Value::Bool(true),
        Value::Integer(-3),
        Value::Float(0.1),
        Value::Float(f64::NEG_INFINITY),
        Value::Text("tanh".to_owned()),
        Value::List(vec![Value::Integer(1), Value::Place(2)]),
        Value::Device,
    ];
    assert_eq!(call.values, expected);
    for wrong in [
        json!({"at": -1}),
        json!({"at": 1, "x": 2}),
        json!({}),
        json!(0.5),
    ] {
        assert!(serde_json::from_value::<Call>(json!(["aten::x", wrong])).is_err());
    }
}

/// What is changed, to what, and what is said of it.
fn contradictions() -> Vec<(&'static str, Json, &'static str)> {
    vec![
        (
            "/version",
            json!(2),
            "has format version 2, this Convoy reads version 1",
        ),
        (
            "/state/0/name",
            json!("conv.wait"),
            "it has no tensor \"conv.wait\"",
        ),
        (
            "/state/7/role",
            json!("buffer"),
            "\"order\" is I64: what training changes must be F32",
        ),
        (
            "/state/0/name",
            json!("factors"),
            "it names the tensor \"factors\" twice",
        ),
        (
            "/head",
            json!("classifier"),
            "its last layer \"classifier\" has no weights",
        ),
        ("/classes", json!(0), "tells 0 classes apart"),
        ("/images", json!([3, 0, 12]), "takes images of [3, 0, 12]"),
        (
            "/training/inputs/0",
            json!("fc.bias"),
            "its calls take 0 things that change instead of 1",
        ),
        (
            "/training/inputs/4",
            json!("norm.num_batches_tracked"),
            "which it has not",
        ),
        (
            "/training/calls/2/1/at",
            json!(12),
            "call 2, aten::relu, takes what is made later",
        ),
        (
            "/training/calls/2",
            json!([7]),
            "a call does not begin with the name of an operator",
        ),
        (
            "/training/calls/2/0",
            json!("aten::from_file"),
            "call 2, aten::from_file, is not allowed",
        ),
        (
            "/training/calls/2/0",
            json!("convoy::x"),
            "call 2, convoy::x, is not allowed",
        ),
        ("/evaluation/output", json!(18), "nothing makes its scores"),
    ]
}

/// The same of metrics.
fn contradictory_metrics() -> Vec<(&'static str, Json, &'static str)> {
    vec![
        (
            "/metrics/each/1/name",
            json!("Loss"),
            "it has a metric \"Loss\"",
        ),
        ("/metrics/each", json!([]), "it has 0 metrics"),
        ("/metrics/each/0/rows", json!(0), "\"error\" has 0 rows"),
        (
            "/metrics/sums/inputs",
            json!([null, "fc.bias"]),
            "its calls take 1 things that change instead of 2",
        ),
    ]
}

#[test]
fn files_that_contradict_themselves_are_refused_with_the_reason() {
    let all = [contradictions(), contradictory_metrics()].concat();
    for (pointer, value, reason) in all {
        let found = refused(pointer, value);
        assert!(
            found.starts_with("net.graph ") && found.contains(reason),
            "{found}"
        );
        assert!(found.contains("convoy model export"), "{found}");
    }
}

#[test]
fn network_for_other_images_or_classes_says_how_to_make_the_right_one() {
    let (_folder, file) = opened();
    file.check_data(IMAGES, CLASSES).unwrap();
    let reason = |images, classes| file.check_data(images, classes).unwrap_err().to_string();
    let found = reason([3, 224, 224], CLASSES);
    assert!(
        found.contains(
            "takes images of 3x12x12, the data have 3x224x224: set data.image_size = 12, or"
        ),
        "{found}"
    );
    let found = reason([1, 12, 12], CLASSES);
    assert!(
        found.contains("--force --classes 4 --size 12x12 --channels 1`"),
        "{found}"
    );
    let found = reason(IMAGES, 10);
    assert!(
        found.contains("--force --classes 10 --size 12x12 --channels 3`"),
        "{found}"
    );
}

#[test]
fn operators_without_a_deterministic_kernel_on_gpus_are_named() {
    let (images, weights) = (0, 1);
    let varying_of = |input: usize, operator: &str, values: &[Json]| {
        let mut description = example::description(IMAGES, CLASSES);
        let call = [&[json!(operator), json!({"at": input})], values].concat();
        description["training"]["calls"][2] = json!(call);
        let description: Description = serde_json::from_value(description).unwrap();
        description
            .varying_on_gpus()
            .into_iter()
            .map(str::to_owned)
            .collect::<Vec<_>>()
    };
    let varying = |operator: &str, values: &[Json]| varying_of(weights, operator, values);
    assert_eq!(varying("aten::grid_sampler", &[]), ["grid_sampler"]);
    assert!(varying_of(images, "aten::grid_sampler", &[]).is_empty());
    assert_eq!(varying_of(images, "aten::histc", &[]), ["histc"]);
    let pool = |side| varying("aten::adaptive_max_pool2d", &[json!([side, side])]);
    assert_eq!(pool(7), ["adaptive_max_pool2d"]);
    assert!(pool(1).is_empty());
    let scatter = |reduce| {
        let values = [json!(0), json!({"at": 0}), json!({"at": 0}), json!(reduce)];
        varying("aten::scatter_reduce.two", &values)
    };
    assert_eq!(scatter("prod"), ["scatter_reduce"]);
    assert!(scatter("sum").is_empty());
    // Workers make the calls of `F.interpolate` and `F.pad` deterministic, not those below them.
    assert!(varying("aten::upsample_bilinear2d.vec", &[]).is_empty());
    assert!(varying("aten::pad", &[json!([1, 1]), json!("replicate")]).is_empty());
    for name in ["upsample_bilinear2d", "replication_pad2d"] {
        assert_eq!(varying(&format!("aten::{name}"), &[]), [name]);
    }
}
