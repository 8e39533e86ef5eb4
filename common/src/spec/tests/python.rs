//! Tests of specs with `[python]`.

use std::path::Path;

use serde_json::json;

use super::valid;
use crate::inputs::InputKind;
use crate::sample_plan::Batching;
use crate::spec::{JobSpec, SpecErrors};

const IMAGES: &str = "data.format = 'images'\ndata.train = 'photos'";

pub(super) fn parse(keys: &str) -> Result<JobSpec, SpecErrors> {
    let text = format!(
        "name = 'train'\npython.script = 'train.py'\ncheckpoints.folder = 'checkpoints'\n\
         training.epochs = 2\ntraining.global_batch = 8\n{keys}"
    );
    JobSpec::parse(&text, "train.toml")
}

fn refused_keys(result: Result<JobSpec, SpecErrors>) -> Vec<String> {
    let errors = result.unwrap_err();
    errors.keys()
}

#[test]
fn script_needs_no_model_data_or_optimizer() {
    let mut spec = parse("python.parameters = { a = 1.0, b = [1, { c = 'd' }] }").unwrap();
    assert_eq!(JobSpec::from_json(&spec.to_json().unwrap()).unwrap(), spec);
    assert_eq!(spec.input_kinds(), [InputKind::Network]);
    spec.resolve_paths(Path::new("/code"));
    let python = spec.python.unwrap();
    assert_eq!(python.script, Path::new("/code/train.py"));
    assert_eq!(python.parameters["b"], json!([1, {"c": "d"}]));
}

#[test]
fn edition_2_is_dropped_from_files_and_stored_specs() {
    let spec = parse("").unwrap();
    assert_eq!(parse("python.edition = 2").unwrap(), spec);
    let mut stored = serde_json::to_value(&spec).unwrap();
    assert!(stored["python"].get("edition").is_none());
    stored["python"]["edition"] = json!(2);
    assert_eq!(JobSpec::from_json(&stored.to_string()).unwrap(), spec);
}

#[test]
fn other_editions_are_refused_with_the_upgrade_step() {
    for edition in [0, 1, 3] {
        let keys = format!("python.edition = {edition}");
        assert_eq!(refused_keys(parse(&keys)), ["python.edition"]);
        let message = parse(&keys).unwrap_err().to_string();
        assert!(message.contains("remove this key"), "{message}");
    }
}

#[test]
fn json_without_a_script_needs_all_three() {
    for table in ["model", "data", "optimizer"] {
        let mut json = serde_json::to_value(valid()).unwrap();
        json.as_object_mut().unwrap().remove(table);
        assert_eq!(refused_keys(JobSpec::from_json(&json.to_string())), [table]);
    }
}

#[test]
fn keys_without_effect_on_a_script_are_refused() {
    for (key, value) in [
        ("optimizer", "{ learning_rate = 0.1 }"),
        ("schedule", "{ name = 'cosine' }"),
        ("training.memory_format", "'channels_last'"),
        ("training.label_smoothing", "0.1"),
        ("training.gpus_per_worker", "2"),
        ("model.name", "'resnet18'"),
        ("model.init", "'a.safetensors'"),
        ("model.freeze", "'first_stage'"),
        ("model.task", "'detection'"),
    ] {
        assert_eq!(refused_keys(parse(&format!("{key} = {value}"))), [key]);
    }
    let erasing = parse(&format!("{IMAGES}\ndata.augment.preset = 'scratch'"));
    assert_eq!(refused_keys(erasing), ["data.augment.erase"]);
}

#[test]
fn model_table_describes_the_targets_of_convoys_readers() {
    let keys = format!("{IMAGES}\nmodel = {{ task = 'detection', classes = 3, max_boxes = 8 }}");
    let kinds = parse(&keys).unwrap().input_kinds();
    assert_eq!(kinds, [InputKind::Network, InputKind::Data]);
}

#[test]
fn parameters_that_json_would_change_are_refused() {
    for value in [
        "inf",
        "[nan]",
        "{ day = 2026-01-01 }",
        "99999999999999999999",
    ] {
        let result = parse(&format!("python.parameters.a = {value}"));
        assert_eq!(refused_keys(result), ["python.parameters.a"]);
    }
}

#[test]
fn step_form_refuses_the_keys_that_need_convoys_update() {
    for (key, value) in [("python.clip_norm", "1.0"), ("training.precision", "'f16'")] {
        let keys = format!("python.form = 'step'\n{key} = {value}");
        assert_eq!(refused_keys(parse(&keys)), [key]);
    }
}

#[test]
fn ranks_need_equal_shards_which_may_have_one_sample() {
    let with_shards = |shards| {
        parse(&format!(
            "python.ranks = true\ntraining.data_shards = {shards}"
        ))
    };
    assert_eq!(with_shards(8).unwrap().data_shards(), 8);
    assert_eq!(refused_keys(with_shards(3)), ["training.global_batch"]);
}

#[test]
fn sampler_needs_the_scripts_own_dataset() {
    let keys = format!("{IMAGES}\npython.sampler = true");
    assert_eq!(refused_keys(parse(&keys)), ["python.sampler"]);
}

#[test]
fn best_model_needs_a_trainer_and_accepted_names_are_not_empty() {
    let keys = "python.accept = ['strategy']\npython.load_best = true";
    assert_eq!(refused_keys(parse(keys)), ["python.load_best"]);
    let spec = parse(&format!("{keys}\npython.main = true")).unwrap();
    assert_eq!(JobSpec::from_json(&spec.to_json().unwrap()).unwrap(), spec);
    assert!(parse("python.accept = ['']").is_err());
}

#[test]
fn script_with_a_short_last_batch_gets_the_batches_of_a_data_loader() {
    let short = |has_sampler| Batching::ShortLastBatch { has_sampler };
    for (keys, expected) in [
        ("", short(false)),
        ("python.form = 'step'", short(false)),
        ("python.sampler = true", short(true)),
    ] {
        let keys = format!("training.short_last_batch = true\ntraining.data_shards = 1\n{keys}");
        assert_eq!(parse(&keys).unwrap().batching(), expected, "{keys}");
    }
    assert_eq!(parse("").unwrap().batching(), Batching::EverySample);
}

#[test]
fn trainer_has_ranks_and_its_own_loop_in_either_form() {
    for form in ["loss", "step"] {
        let keys = format!("python.main = true\npython.form = '{form}'\npython.clip_norm = 1.0");
        let spec = parse(&keys).unwrap();
        assert!(spec.has_ranks() && spec.runs_trainer_loop(), "{form}");
    }
}

fn batching_of_trainer(shards: u32, keys: &str) -> Batching {
    let keys = format!("python.main = true\ntraining.data_shards = {shards}\n{keys}");
    parse(&keys).unwrap().batching()
}

#[test]
fn trainer_gets_a_short_last_batch_with_either_key() {
    for key in ["training.short_last_batch = true", "python.form = 'step'"] {
        let short = Batching::ShortLastBatch { has_sampler: false };
        assert_eq!(batching_of_trainer(2, key), short);
        assert_eq!(batching_of_trainer(8, key), Batching::FullBatches);
        let dropping = format!("{key}\ntraining.drop_last = true");
        assert_eq!(batching_of_trainer(2, &dropping), Batching::FullBatches);
    }
}

#[test]
fn stored_trainer_job_without_these_keys_keeps_its_order_of_samples() {
    assert_eq!(batching_of_trainer(2, ""), Batching::EverySample);
    assert_eq!(batching_of_trainer(3, ""), Batching::EverySample);
}
