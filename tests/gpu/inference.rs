//! Tests of `convoy predict --gpu` and `convoy evaluate --gpu`.

use std::fs;
use std::process::Output;

use convoy_gpu_stand_in::StandIn;
use harness::{SIDE, TestBench, TestFolder};
use image::GrayImage;
use serde_json::Value;

use crate::gpus::{Gpus, skip_on_real_gpus};

const EVALUATE: [&str; 3] = ["evaluate", "--data", "pictures"];
const EXPLAIN: [&str; 3] = ["predict", "--explain", "pictures/0"];

/// Trains a model on the CPU, and writes a folder of images for each of its classes.
fn bench_with_model(change: impl Fn(String) -> String) -> TestBench {
    let bench = TestBench::new();
    let (root, side) = (bench.folder.path(), SIDE as usize);
    convoy_network::example::write(&root.join("net.graph"), [1, side, side], 4).unwrap();
    let outcome = bench.run(&bench.spec(1, change), 1, &[]).wait();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    for number in 0..12 {
        let folder = root.join(format!("pictures/{}", number % 4));
        fs::create_dir_all(&folder).unwrap();
        let pixel = |x: u32, y: u32| [((x * 31 + y * 17) * (number + 1) % 256) as u8].into();
        let image = GrayImage::from_fn(SIDE, SIDE, pixel);
        image.save(folder.join(format!("{number}.png"))).unwrap();
    }
    bench
}

fn run_inference(
    gpus: &Gpus,
    bench: &TestBench,
    [name, rest @ ..]: [&str; 3],
    on_gpu: bool,
) -> Output {
    let mut command = gpus.convoy();
    command.args([name, bench.summary()["checkpoint"].as_str().unwrap()]);
    command.args(rest).args(["-o", "json"]);
    command.args(on_gpu.then_some("--gpu"));
    command.current_dir(&bench.folder).output().unwrap()
}

/// Compares JSON values, with a tolerance for numbers.
fn is_close(left: &Value, right: &Value) -> bool {
    if let (Some(left), Some(right)) = (left.as_f64(), right.as_f64()) {
        return (left - right).abs() < 1e-3;
    }
    if let (Some(left), Some(right)) = (left.as_array(), right.as_array()) {
        return left.len() == right.len() && left.iter().zip(right).all(|(a, b)| is_close(a, b));
    }
    match left.as_object() {
        Some(fields) => fields.iter().all(|(key, left)| is_close(left, &right[key])),
        None => left == right,
    }
}

#[test]
fn gpu_results_match_cpu_results() {
    let Some(gpus) = Gpus::at_least(1) else {
        return;
    };
    // The network file also covers constants and custom metrics.
    for network in ["name = \"small_cnn\"", "file = \"net.graph\""] {
        let bench = bench_with_model(|text| text.replace("name = \"small_cnn\"", network));
        for args in [EVALUATE, EXPLAIN] {
            let [expected, actual] = [false, true].map(|on_gpu| {
                let output = run_inference(&gpus, &bench, args, on_gpu);
                let stderr = String::from_utf8_lossy(&output.stderr);
                assert!(output.status.success(), "{network} {args:?}: {stderr}");
                serde_json::from_slice::<Value>(&output.stdout).unwrap()
            });
            assert!(is_close(&expected, &actual), "{expected}\n{actual}");
        }
    }
}

#[test]
fn model_runs_on_the_gpu_only_with_the_gpu_flag() {
    // The last layer needs `addmm`, but the preflight kernel check does not.
    let Some(gpus) = Gpus::stand_in(StandIn::new().without_kernel("addmm")) else {
        return;
    };
    let bench = bench_with_model(|text| text);
    for args in [EVALUATE, EXPLAIN] {
        assert!(run_inference(&gpus, &bench, args, false).status.success());
        let output = run_inference(&gpus, &bench, args, true);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(
            !output.status.success() && stderr.contains("aten::linear"),
            "{stderr}"
        );
    }
}

#[test]
fn missing_driver_is_reported_without_a_pip_hint() {
    if skip_on_real_gpus() {
        return;
    }
    let folder = TestFolder::new();
    // The empty libraries shadow any real driver on this machine.
    for name in ["libcuda.so", "libcuda.so.1", "model.safetensors"] {
        fs::write(folder.path().join(name), "").unwrap();
    }
    let mut command = harness::convoy();
    command.args(["predict", "model.safetensors", ".", "--gpu"]);
    command.env("LD_LIBRARY_PATH", folder.path());
    let output = command.current_dir(&folder).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(stderr.contains("there is no NVIDIA driver"), "{stderr}");
    assert!(!stderr.contains("pip install"), "{stderr}");
}
