//! Tests of the job spec's `[model]` table.

use std::path::Path;

use super::super::JobSpec;
use super::super::tests::{check, parse, replaced};
use super::*;

const ALL: [ModelName; 6] = [
    ModelName::SmallCnn,
    ModelName::Resnet18,
    ModelName::Resnet34,
    ModelName::Resnet50,
    ModelName::Resnet101,
    ModelName::Resnet152,
];

#[test]
fn every_model_name_round_trips() {
    for name in ALL {
        let spec = parse(&replaced(
            "name = \"small_cnn\"",
            &format!("name = \"{name}\""),
        ))
        .unwrap();
        assert_eq!(spec.model, ModelSpec::new(name, 10));
    }
}

#[test]
fn stem_and_starting_weights_are_read() {
    let spec = parse(&replaced(
        "name = \"small_cnn\"",
        "name = \"resnet18\"\nstem = \"cifar\"\ninit = \"w.safetensors\"",
    ))
    .unwrap();
    assert_eq!(spec.model.stem, Stem::Cifar);
    let file = WeightsSource::File("w.safetensors".into());
    assert_eq!(spec.model.init, Some(file));
    let round_tripped = JobSpec::from_json(&spec.to_json().unwrap()).unwrap();
    assert_eq!(round_tripped.model, spec.model, "as a worker gets it");
}

#[test]
fn small_cnn_rejects_a_stem() {
    check(
        &replaced("classes = 10", "classes = 10\nstem = \"cifar\""),
        &["6:8 model.stem: does not apply to model.name = \"small_cnn\""],
    );
}

#[test]
fn model_file_is_an_alternative_to_model_name() {
    let custom = "file = \"net.graph\"\nfreeze = \"backbone\"";
    let mut spec = parse(&replaced("name = \"small_cnn\"", custom)).unwrap();
    spec.resolve_paths(Path::new("/jobs"));
    let file = Path::new("/jobs/net.graph");
    assert_eq!(spec.model.network(), NetworkSource::File(file));
    let round_tripped = JobSpec::from_json(&spec.to_json().unwrap()).unwrap();
    assert_eq!(round_tripped.model, spec.model, "as a worker gets it");
    check(
        &replaced(
            "name = \"small_cnn\"",
            "file = \"net.graph\"\ndropout = 0.5",
        ),
        &["5:11 model.dropout: only applies to built-in models"],
    );
    check(
        &replaced("classes = 10", "classes = 10\nfile = \"net.graph\""),
        &["6:8 model.file: conflicts with model.name"],
    );
    check(
        &replaced("name = \"small_cnn\"\n", ""),
        &["3:2 model: no model is specified"],
    );
}

#[test]
fn misspelt_networks_and_stems_get_a_suggestion() {
    check(
        &replaced(
            "name = \"small_cnn\"",
            "name = \"resnet5\"\nstem = \"cifar10\"",
        ),
        &[
            "4:8 model.name: unknown name \"resnet5\"; did you mean \"resnet50\"?",
            "5:8 model.stem: unknown name \"cifar10\"; did you mean \"cifar\"?",
        ],
    );
}

#[test]
fn hub_address_is_validated_and_not_resolved_as_a_path() {
    let init = "classes = 10\ninit = \"hf://timm/resnet18.a1_in1k\"\nfreeze = \"backbone\"";
    let mut spec = parse(&replaced("classes = 10", init)).unwrap();
    assert_eq!(spec.model.freeze, Freeze::Backbone);
    spec.resolve_paths(Path::new("/jobs"));
    let source = spec.model.init.as_ref().unwrap();
    assert_eq!(source.to_string(), "hf://timm/resnet18.a1_in1k");
    let round_tripped = JobSpec::from_json(&spec.to_json().unwrap()).unwrap();
    assert_eq!(round_tripped.model, spec.model, "as a worker gets it");
    check(
        &replaced("classes = 10", "classes = 10\ninit = \"hf://resnet18\""),
        &[
            "6:8 model.init: \"hf://resnet18\" is not a valid model address: write \
             hf://OWNER/NAME (for example, hf://timm/resnet18.a1_in1k), optionally followed by \
             @REVISION or /FILE",
        ],
    );
}

#[test]
fn freezing_requires_starting_weights() {
    check(
        &replaced("classes = 10", "classes = 10\nfreeze = \"backbone\""),
        &["6:10 model.freeze: needs model.init: the frozen layers would keep their random weights"],
    );
}

#[test]
fn an_empty_path_of_starting_weights_is_refused() {
    check(
        &replaced("classes = 10", "classes = 10\ninit = \"\""),
        &["6:8 model.init: must not be empty"],
    );
}

#[test]
fn images_that_small_cnn_cannot_halve_twice_are_refused() {
    let small = ModelSpec::new(ModelName::SmallCnn, 10);
    assert_eq!(small.check_images(4, 4), Ok(()));
    assert_eq!(
        small.check_images(8, 3).unwrap_err().to_string(),
        "small_cnn needs images of at least 4x4 pixels, but the dataset has 8x3; use a dataset with larger images or another \
         model.name"
    );
    let deep = ModelSpec::new(ModelName::Resnet18, 10);
    assert_eq!(deep.check_images(1, 1), Ok(()));
}

#[test]
fn keys_incompatible_with_the_task_are_rejected() {
    let problems = |keys: &str| {
        let text = format!(
            "name = 'x'\nmodel = {{ {keys} }}\ndata = {{ format = 'images', train = 'x' }}\ntraining = {{ epochs = 1, global_batch = 8 }}\n\
             optimizer = {{ name = 'sgd', learning_rate = 0.1 }}\ncheckpoints = {{ folder = 'x' }}"
        );
        JobSpec::parse(&text, "job.toml")
            .err()
            .map(|errors| errors.to_string())
    };
    let resnet = |keys: &str| {
        problems(&format!(
            "name = 'resnet18', init = 'w.safetensors', {keys}"
        ))
    };
    assert_eq!(
        resnet("task = 'detection', classes = 1, freeze = 'first_stage'"),
        None
    );
    for (keys, expected) in [
        ("task = 'detection'", "needs model.classes"),
        ("task = 'segmentation', classes = 1", "at least 2"),
        ("classes = 1", "at least 2"),
        (
            "task = 'segmentation', classes = 2, max_boxes = 5",
            "can't be used with",
        ),
        (
            "task = 'detection', classes = 2, ignore_index = 5",
            "can't be used with",
        ),
        (
            "task = 'detection', classes = 2, dropout = 0.1",
            "can't be used with",
        ),
        (
            "task = 'detection', classes = 2, freeze = 'backbone'",
            "first_stage",
        ),
        (
            "task = 'detection', classes = 2, input_shape = [3, 8, 64]",
            "from 32 to 4096",
        ),
        ("input_shape = [3, 64, 64]", "can't be used with"),
        ("freeze = 'first_stage', freeze_epochs = 1", "unfrozen"),
    ] {
        let actual = resnet(keys).unwrap_or_default();
        assert!(actual.contains(expected), "{keys}: {actual}");
    }
    let without_init = problems("name = 'resnet18', freeze_batch_norm = true").unwrap();
    assert!(
        without_init.contains("no BatchNorm statistics to keep"),
        "{without_init}"
    );
    for network in ["name = 'small_cnn'", "file = 'net.graph'"] {
        assert!(problems(&format!("{network}, task = 'detection', classes = 2")).is_some());
    }
}
