//! Compares the GPU calls of one training step with PyTorch's, as counted by the stand-in (fake
//! GPUs). With `--nocapture` the tests print the counts.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use convoy_gpu_stand_in::{GpuCounts, StandIn};
use harness::python::ScriptJob;
use harness::random::Random;
use harness::{TestBench, convoy, report_skipped};
use image::{GrayImage, Luma, Rgb, RgbImage};

use crate::gpus::{Gpus, skip_on_real_gpus};
use crate::python::on_custom_stand_in;

/// `(case, micro-batches, calls)` for a step of `deploy/benchmarks/pytorch_steps.py`.
const PYTORCH_CALLS: [(&str, u32, u64); 6] = [
    (RESNET, 1, 169),
    (RESNET, 8, 1_781),
    (FROZEN, 1, 81),
    (FROZEN, 8, 657),
    (UNET, 1, 100),
    (UNET, 8, 984),
];
const RESNET: &str = "ResNet-18";
const FROZEN: &str = "frozen ResNet-18";
const UNET: &str = "U-Net";

/// Parameter counts of a 4-class ResNet-18, and of its last layer.
const PARAMETERS: u64 = 11_178_564;
const HEAD_PARAMETERS: u64 = 2_052;

/// A job on images of 32x32 with batch 32 and three steps an epoch.
#[derive(Clone, Copy, Debug)]
struct Job {
    case: &'static str,
    shards: u32,
    reproducibility: &'static str,
    epochs: u32,
    workers: u32,
}

impl Job {
    fn new(case: &'static str, shards: u32) -> Self {
        Self {
            case,
            shards,
            reproducibility: "bitwise",
            epochs: 1,
            workers: 1,
        }
    }

    fn spec(self) -> String {
        let Self {
            shards,
            reproducibility,
            epochs,
            workers,
            ..
        } = self;
        let sgd = "name = 'sgd', momentum = 0.9";
        let (model, data, optimizer) = match self.case {
            RESNET => ("name = 'resnet18'", "classes", sgd),
            FROZEN => (
                "name = 'resnet18', freeze = 'backbone', init = 'init.safetensors'",
                "classes",
                sgd,
            ),
            _ => ("file = 'net.graph'", "scenes", "name = 'adamw'"),
        };
        format!(
            "name = 'counted'\nmodel = {{ {model} }}\n\
             data = {{ format = 'images', train = '{data}/train', test = '{data}/test', image_size = 32 }}\n\
             training = {{ epochs = {epochs}, global_batch = 32, data_shards = {shards}, reproducibility = '{reproducibility}' }}\n\
             optimizer = {{ {optimizer}, learning_rate = 1e-5 }}\n\
             elastic = {{ max_workers = {workers} }}\ncheckpoints = {{ folder = 'checkpoints' }}\n"
        )
    }

    /// Trains the job and returns the counts of its last step, or `None` on real GPUs.
    fn count_last_step(self, bench: &TestBench) -> Option<GpuCounts> {
        let gpus = Gpus::stand_in(StandIn::new().traced())?;
        let folder = bench.folder.path();
        for stale_folder in ["checkpoints", "work"] {
            // These folders don't exist before the first job.
            let _ = fs::remove_dir_all(folder.join(stale_folder));
        }
        fs::write(folder.join("job.toml"), self.spec()).unwrap();
        gpus.train(bench, &folder.join("job.toml"), self.workers);
        let step = gpus.steps().pop().unwrap();
        print(&format!("{self:?}"), &step);
        Some(step)
    }

    /// Asserts that the last step makes at most 20% more calls than PyTorch's, and synchronises
    /// once.
    fn check_against_pytorch(self, bench: &TestBench) -> Option<GpuCounts> {
        let step = self.count_last_step(bench)?;
        let is_same = |(case, shards, _): &&(_, _, _)| (*case, *shards) == (self.case, self.shards);
        let (.., pytorch) = PYTORCH_CALLS.iter().find(is_same).unwrap();
        assert!(step.calls * 10 <= pytorch * 12, "{pytorch}: {step:?}");
        assert_eq!(step.synchronisations, 1, "{step:?}");
        // Later epochs use cached features, which the step gathers itself rather than in the
        // background.
        if self.epochs == 1 {
            let uploads = step.by_operator.get("upload").copied();
            assert_eq!(step.background_uploads, uploads.unwrap_or(0), "{step:?}");
        }
        Some(step)
    }
}

fn print(label: &str, step: &GpuCounts) {
    println!(
        "{label}: {} calls, {} synchronisations, {} MB moved, {} bytes in {} all-reduces\n  {:?}",
        step.calls,
        step.synchronisations,
        (step.bytes_moved + 500_000) / 1_000_000,
        step.collective_bytes,
        step.collectives,
        step.by_operator
    );
}

fn python() -> Option<OsString> {
    let python = env::var_os("CONVOY_PYTHON");
    if python.is_none() {
        report_skipped("set CONVOY_PYTHON=python3 where that has torch for CUDA and torchvision");
    }
    python.filter(|_| !skip_on_real_gpus())
}

/// Writes random images as a 4-class dataset and as a segmentation dataset.
fn bench_with_images() -> TestBench {
    let (bench, mut random) = (TestBench::new(), Random::new(1));
    let file = |name: String| {
        let path = bench.folder.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        path
    };
    for (split, images) in [("train", 96), ("test", 4)] {
        for index in 0..images {
            let image = RgbImage::from_fn(32, 32, |_, _| Rgb([0; 3].map(|_| random.draw() as u8)));
            let mask = GrayImage::from_fn(32, 32, |x, _| Luma([x as u8 / 8]));
            let class = index % 4;
            image
                .save(file(format!("classes/{split}/{class}/{index}.png")))
                .unwrap();
            image
                .save(file(format!("scenes/{split}/images/{index}.png")))
                .unwrap();
            mask.save(file(format!("scenes/{split}/masks/{index}.png")))
                .unwrap();
        }
    }
    bench
}

fn run_in(command: &mut Command, folder: &Path) -> String {
    let output = command.current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Exports the latest job's weights as the starting weights of the frozen jobs.
fn export_weights(bench: &TestBench) {
    let line = "checkpoint export checkpoints/counted-1 --out init.safetensors";
    run_in(convoy().args(line.split(' ')), bench.folder.path());
}

fn repo_path(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

#[test]
fn resnet_call_count_is_close_to_pytorch_with_one_sync() {
    let bench = bench_with_images();
    let Some(unfrozen) = Job::new(RESNET, 1).check_against_pytorch(&bench) else {
        return;
    };
    // Bytes moved per parameter: 28 to quantise, 16 to dequantise, and 24 for the update.
    assert!(unfrozen.bytes_moved < 92 * PARAMETERS, "{unfrozen:?}");
    export_weights(&bench);
    let frozen = Job::new(FROZEN, 1).check_against_pytorch(&bench).unwrap();
    assert!(frozen.bytes_moved < 9 * PARAMETERS, "{frozen:?}");
}

#[test]
#[ignore = "trains a dozen jobs, and exports a network with PyTorch"]
fn long_all_call_counts_are_close_to_pytorch_with_one_sync() {
    if python().is_none() {
        return;
    }
    let bench = bench_with_images();
    let folder = bench.folder.path();
    for shards in [1, 8] {
        for reproducibility in ["bitwise", "fast"] {
            let job = Job {
                reproducibility,
                ..Job::new(RESNET, shards)
            };
            job.check_against_pytorch(&bench);
        }
    }
    export_weights(&bench);
    let tasks = repo_path("deploy/examples/tasks");
    let inherited_path = env::var_os("PYTHONPATH").unwrap_or_default();
    let path = env::join_paths(env::split_paths(&inherited_path).chain([tasks.clone()])).unwrap();
    let mut export = convoy();
    export
        .args(["model", "export"])
        .arg(tasks.join("segmentation/model.py"));
    export.args("-o net.graph --classes 4 --size 32".split(' '));
    run_in(
        export
            .env("PYTHONPATH", path)
            .env("PYTHONDONTWRITEBYTECODE", "1"),
        folder,
    );
    for shards in [1, 8] {
        Job::new(UNET, shards).check_against_pytorch(&bench);
        for epochs in [1, 2] {
            Job {
                epochs,
                ..Job::new(FROZEN, shards)
            }
            .check_against_pytorch(&bench);
        }
    }
    let two_workers = Job {
        workers: 2,
        ..Job::new(FROZEN, 2)
    };
    let step = two_workers.count_last_step(&bench).unwrap();
    assert!(step.collective_bytes < 5 * HEAD_PARAMETERS, "{step:?}");
}

#[test]
#[ignore = "imports PyTorch"]
fn long_recorded_pytorch_call_counts_are_up_to_date() {
    let Some(python) = python() else {
        return;
    };
    for cases in PYTORCH_CALLS.chunk_by(|previous, next| previous.0 == next.0) {
        let stand_in = StandIn::new().traced();
        let mut command = Command::new(&python);
        command
            .arg("deploy/benchmarks/pytorch_steps.py")
            .arg(cases[0].0)
            .args(cases.iter().map(|(_, shards, _)| shards.to_string()))
            .envs(stand_in.python_environment());
        run_in(&mut command, &repo_path(""));
        let steps = stand_in.steps();
        for ((case, shards, _), step) in cases.iter().zip(&steps) {
            print(&format!("PyTorch, {case}, {shards} micro-batches"), step);
        }
        let actual = steps.iter().map(|step| (step.calls, step.synchronisations));
        let expected = cases.iter().map(|(.., calls)| (*calls, 1));
        assert_eq!(Vec::from_iter(actual), Vec::from_iter(expected));
    }
}

#[test]
#[ignore = "trains ResNet-50 four times"]
fn long_script_waits_once_and_reduces_the_gradients_that_ddp_does() {
    const SCRIPT: &str = "deploy/benchmarks/resnet50_steps.py";
    let Some(python) = python() else {
        return;
    };
    for is_frozen in [false, true] {
        let stand_in = StandIn::new().traced();
        let mut command = Command::new(&python);
        command.arg(SCRIPT).args(is_frozen.then_some("--frozen"));
        command.envs(stand_in.python_environment());
        let output = run_in(command.env("GLOO_SOCKET_IFNAME", "lo"), &repo_path(""));
        let mut numbers = output
            .split_whitespace()
            .map(|text| text.parse::<u64>().unwrap());
        let gradient_bytes = numbers.next().unwrap();
        let buffer_bytes = numbers.next().unwrap();
        print(
            &format!("PyTorch, frozen {is_frozen}"),
            &stand_in.steps()[0],
        );
        println!("DDP reduces {gradient_bytes} bytes and broadcasts {buffer_bytes}");

        let job = ScriptJob::new(&fs::read_to_string(repo_path(SCRIPT)).unwrap());
        let (job, gpus) = on_custom_stand_in(job, StandIn::new().traced()).unwrap();
        job.write(
            "train.toml",
            &format!(
                "name = 'train'\npython = {{ script = 'train.py', parameters = {{ is_frozen = {is_frozen} }} }}\n\
                 training = {{ epochs = 1, global_batch = 8, data_shards = 2 }}\n\
                 checkpoints = {{ folder = 'checkpoints' }}\n"
            ),
        );
        job.train("--gpus --workers 2");
        // A step is repeated if its gradients have outgrown their scales.
        let step = gpus
            .steps()
            .into_iter()
            .min_by_key(|step| step.calls)
            .unwrap();
        print(&format!("script, frozen {is_frozen}"), &step);
        assert_eq!(step.synchronisations, 1, "{step:?}");
        // Buffers are summed as 64-bit integers. The rest is padding, magnitudes and counters.
        let expected = gradient_bytes + 2 * buffer_bytes;
        assert!(step.collective_bytes < expected + 1_024, "{step:?}");
    }
}
