//! Images that are files of their own, from training to questions.

use std::fs;
use std::path::Path;

use convoy_data::synthetic::IdxFiles;
use harness::{Bench, convoy};
use image::GrayImage;
use serde_json::Value;

/// Writes both splits of the dataset in `data` as PNG files with manifests in the same order; returns the side of an image.
fn write_as_files(data: &Path, pictures: &Path) -> u32 {
    let spec = IdxFiles::in_folder(data, "").data_spec();
    let splits = convoy_data::open(&spec, None).unwrap();
    let side = splits.train.shape().width as u32;
    for (name, split) in [("train", splits.train), ("test", splits.test)] {
        let folder = pictures.join(name);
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

fn answer(arguments: &[&str]) -> Value {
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
fn same_images_as_files_give_the_same_weights_and_the_model_answers_questions() {
    let bench = Bench::new();
    let root = bench.folder.path();
    let side = write_as_files(&root.join("data"), &root.join("pictures"));
    let ended = bench.run(&bench.spec(4, super::unchanged), 2, &[]).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    let expected = bench.summary();

    let as_files = |text: String| {
        let (begin, end) = (text.find("format").unwrap(), text.find("mean").unwrap());
        let keys = format!(
            "format = \"images\"\ntrain = \"pictures/train\"\ntest = \"pictures/test\"\nimage_size = {side}\nresize = {side}\n"
        );
        format!("{}{keys}{}", &text[..begin], &text[end..])
    };
    let ended = bench.run(&bench.spec(4, as_files), 2, &[]).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    let found = bench.summary();
    assert_eq!(found["weights_sha256"], expected["weights_sha256"]);

    let checkpoint = found["checkpoint"].as_str().unwrap();
    let test = root.join("pictures/test");
    let test = test.to_str().unwrap();
    let evaluation = answer(&["evaluate", checkpoint, "--data", test]);
    assert_eq!(
        evaluation["accuracy"], found["test_accuracy"],
        "{evaluation}"
    );
    let file = format!("{test}/1.png");
    let prediction = &answer(&["predict", checkpoint, &file])["predictions"][0];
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
fn packed_images_train_in_balanced_epochs_until_validation_accuracy_rises_no_more() {
    let bench = Bench::new();
    let root = bench.folder.path();
    let side = write_as_files(&root.join("data"), &root.join("pictures"));
    let packed = convoy()
        .args(["data", "pack", "--out"])
        .args([root.join("packed"), root.join("pictures")])
        .output()
        .unwrap();
    let told = String::from_utf8_lossy(&packed.stdout);
    assert!(
        packed.status.success() && told.contains("train = "),
        "{told}"
    );
    let network = root.join("net.graph");
    convoy_network::example::write(&network, [1, side as usize, side as usize], 4).unwrap();
    let as_shards = |text: String| {
        let text = text.replace("name = \"small_cnn\"", "file = \"net.graph\"");
        let (begin, end) = (text.find("format").unwrap(), text.find("mean").unwrap());
        let keys = format!(
            "format = \"images\"\ntrain = \"packed/train-*.tar\"\nvalidation_share = 0.2\nimage_size = {side}\nresize = {side}\n"
        );
        let text = format!("{}{keys}{}", &text[..begin], &text[end..]);
        text.replace(
            "data_shards = 2",
            "data_shards = 2\nbalance_classes = \"sampling\"\npatience = 2",
        )
    };
    let ended = bench.run(&bench.spec(40, as_shards), 2, &[]).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    for told in [
        "; validation accuracy ",
        "exactly once: each of ",
        " entries in each of ",
        " of 40, as no later one was better",
    ] {
        assert!(
            ended.text.contains(told),
            "{told:?} is not in\n{}",
            ended.text
        );
    }
    let summary = bench.summary();
    let test = root.join("packed/test-*.tar");
    let checkpoint = summary["checkpoint"].as_str().unwrap();
    let evaluation = answer(&["evaluate", checkpoint, "--data", test.to_str().unwrap()]);
    assert_eq!(
        (&evaluation["images"], &evaluation["unreadable"]),
        (&40.into(), &0.into())
    );
    let custom = &evaluation["metrics"][3];
    assert_eq!(custom["name"], "error");
    let sum = custom["value"].as_f64().unwrap() + evaluation["accuracy"].as_f64().unwrap();
    assert!((sum - 1.0).abs() < 1e-6, "{evaluation}");
}
