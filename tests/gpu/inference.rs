//! `convoy predict --gpu` and `convoy evaluate --gpu`.

use std::fs;
use std::process::Output;

use convoy_gpu_stand_in::StandIn;
use harness::{Bench, SIDE};
use image::GrayImage;
use serde_json::Value;

use crate::gpus::{Gpus, lacks_stand_in};

const EVALUATE: [&str; 3] = ["evaluate", "--data", "pictures"];
const EXPLAIN: [&str; 3] = ["predict", "--explain", "pictures/0"];

/// A model that was trained on the CPU, and a folder of images for each of its classes.
fn trained(change: impl Fn(String) -> String) -> Bench {
    let bench = Bench::new();
    let (root, side) = (bench.folder.path(), SIDE as usize);
    convoy_network::example::write(&root.join("net.graph"), [1, side, side], 4).unwrap();
    let ended = bench.run(&bench.spec(1, change), 1, &[]).wait();
    assert_eq!(ended.code, Some(0), "{}", ended.text);
    for number in 0..12 {
        let folder = root.join(format!("pictures/{}", number % 4));
        fs::create_dir_all(&folder).unwrap();
        let pixel = |x: u32, y: u32| [((x * 31 + y * 17) * (number + 1) % 256) as u8].into();
        let image = GrayImage::from_fn(SIDE, SIDE, pixel);
        image.save(folder.join(format!("{number}.png"))).unwrap();
    }
    bench
}

fn ask(gpus: &Gpus, bench: &Bench, [name, rest @ ..]: [&str; 3], on_gpu: bool) -> Output {
    let mut command = gpus.convoy();
    command.args([name, bench.summary()["checkpoint"].as_str().unwrap()]);
    command.args(rest).args(["-o", "json"]);
    command.args(on_gpu.then_some("--gpu"));
    command.current_dir(&bench.folder).output().unwrap()
}

/// Equal, but for the rounding of numbers.
fn is_close(one: &Value, other: &Value) -> bool {
    if let (Some(one), Some(other)) = (one.as_f64(), other.as_f64()) {
        return (one - other).abs() < 1e-3;
    }
    if let (Some(one), Some(other)) = (one.as_array(), other.as_array()) {
        return one.len() == other.len() && one.iter().zip(other).all(|(a, b)| is_close(a, b));
    }
    match one.as_object() {
        Some(fields) => fields.iter().all(|(key, one)| is_close(one, &other[key])),
        None => one == other,
    }
}

#[test]
fn gpu_gives_the_answers_of_the_cpu() {
    let Some(gpus) = Gpus::at_least(1) else {
        return;
    };
    // The exported one has constants and custom metrics.
    for network in ["name = \"small_cnn\"", "file = \"net.graph\""] {
        let bench = trained(|text| text.replace("name = \"small_cnn\"", network));
        for question in [EVALUATE, EXPLAIN] {
            let [expected, found] = [false, true].map(|on_gpu| {
                let asked = ask(&gpus, &bench, question, on_gpu);
                let said = String::from_utf8_lossy(&asked.stderr);
                assert!(asked.status.success(), "{network} {question:?}: {said}");
                serde_json::from_slice::<Value>(&asked.stdout).unwrap()
            });
            assert!(is_close(&expected, &found), "{expected}\n{found}");
        }
    }
}

#[test]
fn model_runs_on_the_gpu_only_if_that_is_asked_for() {
    // The last layer needs it, and the check of kernels does not.
    let Some(gpus) = Gpus::stand_in(StandIn::new().without_kernel("addmm")) else {
        return;
    };
    let bench = trained(|text| text);
    for question in [EVALUATE, EXPLAIN] {
        assert!(ask(&gpus, &bench, question, false).status.success());
        let asked = ask(&gpus, &bench, question, true);
        let said = String::from_utf8_lossy(&asked.stderr);
        assert!(
            !asked.status.success() && said.contains("aten::linear"),
            "{said}"
        );
    }
}

#[test]
fn machine_without_a_driver_is_told_to_install_one() {
    if lacks_stand_in() {
        return;
    }
    let folder = tempfile::tempdir().unwrap();
    // These hide the driver that the machine may have.
    for name in ["libcuda.so", "libcuda.so.1", "model.safetensors"] {
        fs::write(folder.path().join(name), "").unwrap();
    }
    let mut command = harness::convoy();
    command.args(["predict", "model.safetensors", ".", "--gpu"]);
    command.env("LD_LIBRARY_PATH", folder.path());
    let asked = command.current_dir(&folder).output().unwrap();
    let said = String::from_utf8_lossy(&asked.stderr);
    assert_eq!(asked.status.code(), Some(1), "{said}");
    assert!(said.contains("there is no NVIDIA driver"), "{said}");
    assert!(!said.contains("pip install"), "{said}");
}
