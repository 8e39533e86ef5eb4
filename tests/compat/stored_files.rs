//! Specs, checkpoints, file lists, models, loss files and local runs of released commits still
//! open.

use std::fs;
use std::path::Path;

use serde_json::Value;

use crate::release::{
    RELEASES, Release, assert_same_values, convoy_in, convoy_json, metric_rows, read_json,
};

/// Checks each stored file whose relative path matches, in all releases.
fn check_files(matches: impl Fn(&str) -> bool, check: impl Fn(&Path)) {
    let mut checked = 0;
    for release in RELEASES {
        let stored = release.unpack();
        for file in harness::files_below(stored.path()) {
            if matches(file.to_str().unwrap()) {
                println!("{release:?}: {}", file.display());
                check(&stored.path().join(file));
                checked += 1;
            }
        }
    }
    assert!(checked > 0, "no stored file matches");
}

#[test]
fn released_specs_are_valid() {
    let is_spec = |path: &str| path.ends_with(".toml") && !path.ends_with("coordinator.toml");
    check_files(is_spec, |file| {
        let name = file.file_name().unwrap().display();
        convoy_in(
            file.parent().unwrap(),
            &format!("validate {name} --no-data"),
        );
    });
}

#[test]
fn released_manifests_parse_without_losing_a_field() {
    check_files(
        |path| path.ends_with("manifest.json"),
        |file| {
            let manifest = convoy_checkpoint::read_manifest(file).unwrap();
            assert_eq!(serde_json::to_value(manifest).unwrap(), read_json(file));
        },
    );
}

#[test]
fn released_file_lists_parse_and_keep_their_ids() {
    check_files(
        |path| path.contains(".inputs/complete/"),
        |mark| {
            // Each list has an empty mark. The other objects are the files that it names.
            let id = mark.file_name().unwrap().to_str().unwrap();
            let store = mark.ancestors().nth(2).unwrap();
            let file = store.join("objects").join(&id[..2]).join(id);
            let list = convoy_inputs::FileList::parse(fs::read(&file).unwrap()).unwrap();
            assert!(file.ends_with(list.id().to_string()));
            assert!(list.entries().count() > 0);
        },
    );
}

#[test]
fn released_network_file_opens() {
    check_files(
        |path| path.ends_with(".graph"),
        |file| {
            let network = convoy_network::NetworkFile::open(file).unwrap();
            assert!(!network.state().is_empty());
        },
    );
}

#[test]
fn released_checkpoint_exports_the_same_weights() {
    let stored = Release("45c628c").unpack();
    let checkpoint = "work/checkpoints/baseline-1/step-00000048";
    let manifest = read_json(&stored.path().join(checkpoint).join("manifest.json"));
    let export = format!("checkpoint export {checkpoint} --out model.safetensors");
    let output = convoy_in(stored.path(), &export);
    assert!(
        output.contains(manifest["weights_sha256"].as_str().unwrap()),
        "{output}"
    );
}

#[test]
fn released_model_makes_the_same_prediction() {
    let release = Release("37a259b");
    let released = &release.json("predict.json")["predictions"][0];
    let predict = format!(
        "predict photos.safetensors {}",
        released["file_name"].as_str().unwrap()
    );
    let current = &convoy_json(release.unpack().path(), &predict)["predictions"][0];
    let classes = [released, current].map(|prediction| &prediction["classes"][0]);
    assert_eq!(classes[0]["name"], classes[1]["name"]);
    // The last bits depend on the CPU.
    let [expected, actual] = classes.map(|class| class["probability"].as_f64().unwrap());
    assert!((expected - actual).abs() < 1e-4, "{classes:?}");
}

#[test]
fn released_model_of_a_network_file_has_the_same_metrics() {
    let release = Release("f4179da");
    let evaluate = "evaluate scenes.safetensors --data work/scenes/test";
    let current = convoy_json(release.unpack().path(), evaluate);
    let released = release.json("evaluate.json");
    assert_same_values("evaluate", &released, &current, &["warnings", "metrics"]);
    for metric in released["metrics"].as_array().unwrap() {
        let mut metrics = current["metrics"].as_array().unwrap().iter();
        let same = metrics
            .find(|other| other["name"] == metric["name"])
            .unwrap();
        // On another CPU, a pixel at the edge of an object may get another class.
        let difference = same["value"].as_f64().unwrap() - metric["value"].as_f64().unwrap();
        assert!(difference.abs() < 0.01, "{same}, released {metric}");
    }
}

#[test]
fn released_local_runs_are_listed_and_described() {
    for release in [Release("37a259b"), Release("f4179da")] {
        let stored = release.unpack();
        let project = stored.path().join("laptop");
        let summary = &read_json(&project.join(".convoy/local-1/finished.json"))["summary"];
        let run = &convoy_json(&project, "runs")["jobs"][0];
        for field in ["job", "steps", "epochs", "test_accuracy"] {
            assert_eq!(run[field], summary[field], "{release:?}: {field}");
        }
        let description = convoy_json(&project, "describe local-1 --work-dir .convoy");
        assert_eq!(
            description["checkpoints"][0]["weights_sha256"],
            summary["weights_sha256"]
        );
    }
}

#[test]
fn released_loss_file_gives_the_same_curves_and_samples() {
    let release = Release("f4179da");
    let stored = release.unpack();
    let project = stored.path().join("laptop");
    let rows = Value::from(metric_rows(&project, "local-1"));
    assert_same_values("metrics", &release.json("metrics.json"), &rows, &[]);
    let samples = convoy_json(&project, "samples local-1 --work-dir .convoy");
    assert_same_values("samples", &release.json("samples.json"), &samples, &[]);
}
