//! `convoy run` must reject invalid input with an error that states the problem, its location and
//! the fix.

use std::fs;
use std::net::TcpListener;

use harness::TestBench;

use super::{assert_run_failed, unchanged};

#[test]
fn missing_data_file_is_reported() {
    let bench = TestBench::new();
    fs::remove_file(bench.folder.path().join("data/train-images-idx3-ubyte")).unwrap();
    assert_run_failed(
        &bench,
        &bench.run(&bench.spec(1, unchanged), 2, &[]).wait(),
        &["train-images-idx3-ubyte"],
    );
}

#[test]
fn truncated_data_file_is_reported_with_expected_and_actual_length() {
    let bench = TestBench::new();
    let path = bench.folder.path().join("data/train-images-idx3-ubyte");
    let bytes = fs::read(&path).unwrap();
    fs::write(&path, &bytes[..bytes.len() - 5]).unwrap();
    let (expected, actual) = (bytes.len().to_string(), (bytes.len() - 5).to_string());
    assert_run_failed(
        &bench,
        &bench.run(&bench.spec(1, unchanged), 2, &[]).wait(),
        &["train-images-idx3-ubyte", &expected, &actual],
    );
}

#[test]
fn out_of_range_labels_are_reported() {
    let bench = TestBench::new();
    let spec = bench.spec(1, |text| text.replace("classes = 4", "classes = 3"));
    assert_run_failed(
        &bench,
        &bench.run(&spec, 2, &[]).wait(),
        &["labels-idx1-ubyte", "3", "set model.classes"],
    );
}

#[test]
fn batch_too_small_for_the_shards_is_rejected() {
    let bench = TestBench::new();
    let spec = bench.spec(1, |text| {
        text.replace("global_batch = 24", "global_batch = 3")
    });
    assert_run_failed(
        &bench,
        &bench.run(&spec, 2, &[]).wait(),
        &["global_batch", "data_shards"],
    );
}

#[test]
fn more_workers_than_shards_are_rejected() {
    let bench = TestBench::new();
    assert_run_failed(
        &bench,
        &bench.run(&bench.spec(1, unchanged), 3, &[]).wait(),
        &["3", "2"],
    );
}

#[test]
fn unknown_model_is_rejected_with_location_and_suggestion() {
    let bench = TestBench::new();
    let spec = bench.spec(1, |text| text.replace("small_cnn", "small_cn"));
    assert_run_failed(
        &bench,
        &bench.run(&spec, 2, &[]).wait(),
        &["tiny.toml:3:8", "small_cnn"],
    );
}

#[test]
fn port_in_use_is_reported_with_a_hint() {
    let bench = TestBench::new();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    assert_run_failed(
        &bench,
        &bench
            .run(&bench.spec(1, unchanged), 2, &["--listen", &address])
            .wait(),
        &[&address, "in use", "--listen"],
    );
}

#[test]
fn unwritable_checkpoint_folder_is_rejected_before_start() {
    let bench = TestBench::new();
    // Not even root can write here. `machine.rs` covers a read-only disk.
    let spec = bench.spec(1, |text| {
        text.replace("folder = \"checkpoints\"", "folder = \"/proc/checkpoints\"")
    });
    assert_run_failed(
        &bench,
        &bench.run(&spec, 2, &[]).wait(),
        &["/proc/checkpoints", "choose another location"],
    );
}

#[test]
fn padding_larger_than_the_images_is_rejected() {
    let bench = TestBench::new();
    let spec = bench.spec(1, |text| {
        text.replace(
            "std = [0.25]",
            "std = [0.25]\naugment = { crop_padding = 12 }",
        )
    });
    assert_run_failed(
        &bench,
        &bench.run(&spec, 2, &[]).wait(),
        &["data.augment.crop_padding = 12", "lower it"],
    );
}
