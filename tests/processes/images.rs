//! End-to-end tests of datasets of image files and tar shards, from training to evaluation and
//! prediction.

use std::fs;
use std::path::Path;

use convoy_data::synthetic::IdxFiles;
use harness::{TestBench, convoy};
use image::GrayImage;
use serde_json::Value;

/// Converts both splits in `data` to PNG files, with manifests that keep the sample order. Returns
/// the images' side length.
fn write_as_files(data: &Path, image_folder: &Path) -> u32 {
    let spec = IdxFiles::in_folder(data, "").data_spec();
    let splits = convoy_data::open(&spec, None).unwrap();
    let side = splits.train.shape().width as u32;
    for (name, split) in [("train", splits.train), ("test", splits.test)] {
        let folder = image_folder.join(name);
        fs::create_dir_all(&folder).unwrap();
        let mut manifest = "file_name,label\n".to_owned();
        for index in 0..split.len() {
            let sample = split.get(index, None).unwrap();
            let image = GrayImage::from_raw(side, side, sample.pixels.to_bytes().to_vec()).unwrap();
            image.save(folder.join(format!("{index}.png"))).unwrap();
            manifest += &format!("{index}.png,{}\n", sample.label.unwrap());
        }
        fs::write(folder.join("metadata.csv"), manifest).unwrap();
    }
    side
}

fn convoy_json(arguments: &[&str]) -> Value {
    let output = convoy()
        .args(arguments)
        .args(["-o", "json"])
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    serde_json::from_slice(&output.stdout).unwrap()
}

#[test]
fn png_dataset_trains_like_idx_and_supports_evaluate_and_predict() {
    let bench = TestBench::new();
    let root = bench.folder.path();
    let side = write_as_files(&root.join("data"), &root.join("pictures"));
    let outcome = bench.run(&bench.spec(4, super::unchanged), 2, &[]).wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    let expected = bench.summary();

    let as_files = |text: String| {
        let (start, end) = (text.find("format").unwrap(), text.find("mean").unwrap());
        let keys = format!(
            "format = \"images\"\ntrain = \"pictures/train\"\ntest = \"pictures/test\"\nimage_size = {side}\nresize = {side}\n"
        );
        format!("{}{keys}{}", &text[..start], &text[end..])
    };
    let outcome = bench.run(&bench.spec(4, as_files), 2, &[]).wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    let actual = bench.summary();
    assert_eq!(actual["weights_sha256"], expected["weights_sha256"]);

    let checkpoint = actual["checkpoint"].as_str().unwrap();
    let test = root.join("pictures/test");
    let test = test.to_str().unwrap();
    let evaluation = convoy_json(&["evaluate", checkpoint, "--data", test]);
    assert_eq!(
        evaluation["accuracy"], actual["test_accuracy"],
        "{evaluation}"
    );
    let file = format!("{test}/1.png");
    let prediction = &convoy_json(&["predict", checkpoint, &file])["predictions"][0];
    assert_eq!(prediction["file_name"], file);
    assert_eq!(prediction["classes"].as_array().unwrap().len(), 4);
    let sum: f64 = prediction["classes"]
        .as_array()
        .unwrap()
        .iter()
        .map(|class| class["probability"].as_f64().unwrap())
        .sum();
    assert!((sum - 1.0).abs() < 1e-9, "{sum}");
}

#[test]
fn packed_images_train_with_class_balancing_and_early_stopping() {
    let bench = TestBench::new();
    let root = bench.folder.path();
    let side = write_as_files(&root.join("data"), &root.join("pictures"));
    let pack_result = convoy()
        .args(["data", "pack", "--out"])
        .args([root.join("packed"), root.join("pictures")])
        .output()
        .unwrap();
    let message = String::from_utf8_lossy(&pack_result.stdout);
    assert!(
        pack_result.status.success() && message.contains("train = "),
        "{message}"
    );
    let network = root.join("net.graph");
    convoy_network::example::write(&network, [1, side as usize, side as usize], 4).unwrap();
    let as_shards = |text: String| {
        let text = text.replace("name = \"small_cnn\"", "file = \"net.graph\"");
        let (start, end) = (text.find("format").unwrap(), text.find("mean").unwrap());
        let keys = format!(
            "format = \"images\"\ntrain = \"packed/train-*.tar\"\nvalidation_share = 0.2\nimage_size = {side}\nresize = {side}\n"
        );
        let text = format!("{}{keys}{}", &text[..start], &text[end..]);
        text.replace(
            "data_shards = 2",
            "data_shards = 2\nbalance_classes = \"sampling\"\npatience = 2",
        )
    };
    let outcome = bench.run(&bench.spec(40, as_shards), 2, &[]).wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    for message in [
        "; validation accuracy ",
        "exactly once: each of ",
        " entries in each of ",
        " of 40 (stopped early)",
        "stopped early: accuracy did not rise for 2 epochs",
    ] {
        assert!(
            outcome.text.contains(message),
            "{message:?} is not in\n{}",
            outcome.text
        );
    }
    let describe = "describe tiny-1 --work-dir work";
    bench.expect(describe, 0, "stopped early");
    let job = bench.json(describe);
    let reason = job["reason"].as_str().unwrap();
    assert!(!reason.contains("stopped early"), "{reason}");
    let summary = bench.summary();
    let test = root.join("packed/test-*.tar");
    let checkpoint = summary["checkpoint"].as_str().unwrap();
    let evaluation = convoy_json(&["evaluate", checkpoint, "--data", test.to_str().unwrap()]);
    assert_eq!(
        (&evaluation["images"], &evaluation["unreadable"]),
        (&40.into(), &0.into())
    );
    let custom = &evaluation["metrics"][3];
    assert_eq!(custom["name"], "error");
    let sum = custom["value"].as_f64().unwrap() + evaluation["accuracy"].as_f64().unwrap();
    assert!((sum - 1.0).abs() < 1e-6, "{evaluation}");
}
