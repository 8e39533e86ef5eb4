//! What a step asks of a GPU, beside what PyTorch's asks. With `--nocapture` the tests print the
//! rows of the table in `docs/figures.md`.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use convoy_gpu_stand_in::{Counts, StandIn};
use harness::random::Random;
use harness::{Bench, convoy, say_skipped};
use image::{GrayImage, Luma, Rgb, RgbImage};

use crate::gpus::{Gpus, lacks_stand_in};

/// The calls that `deploy/benchmarks/pytorch_steps.py` makes, by case and micro-batches.
const PYTORCH: [(&str, u32, u64); 6] = [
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

/// Of a ResNet-18 for 4 classes, and of its last layer.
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

    /// Its last step; none on real GPUs.
    fn count(self, bench: &Bench) -> Option<Counts> {
        let gpus = Gpus::stand_in(StandIn::new().traced())?;
        let folder = bench.folder.path();
        for earlier in ["checkpoints", "work"] {
            // The first job finds none.
            let _ = fs::remove_dir_all(folder.join(earlier));
        }
        fs::write(folder.join("job.toml"), self.spec()).unwrap();
        gpus.train(bench, &folder.join("job.toml"), self.workers);
        let step = gpus.steps().pop().unwrap();
        print(&format!("{self:?}"), &step);
        Some(step)
    }

    /// Also checks it against PyTorch's.
    fn check(self, bench: &Bench) -> Option<Counts> {
        let step = self.count(bench)?;
        let is_same = |(case, shards, _): &&(_, _, _)| (*case, *shards) == (self.case, self.shards);
        let (.., pytorch) = PYTORCH.iter().find(is_same).unwrap();
        assert!(step.calls * 10 <= pytorch * 12, "{pytorch}: {step:?}");
        assert_eq!(step.synchronisations, 1, "{step:?}");
        // Cached features are gathered by the step.
        if self.epochs == 1 {
            let uploads = step.by_operator.get("upload").copied();
            assert_eq!(step.background_uploads, uploads.unwrap_or(0), "{step:?}");
        }
        Some(step)
    }
}

fn print(what: &str, step: &Counts) {
    println!(
        "{what}: {} calls, {} synchronisations, {} MB moved, {} bytes in {} all-reduces\n  {:?}",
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
        say_skipped("set CONVOY_PYTHON=python3 where that has torch for CUDA and torchvision");
    }
    python.filter(|_| !lacks_stand_in())
}

/// With noise as images of 4 classes, and as images with masks.
fn bench() -> Bench {
    let (bench, mut random) = (Bench::new(), Random::new(1));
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

fn output(command: &mut Command, folder: &Path) -> String {
    let output = command.current_dir(folder).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// Makes the weights of the latest job those that frozen jobs start from.
fn export_weights(bench: &Bench) {
    let line = "checkpoint export checkpoints/counted-1 --out init.safetensors";
    output(convoy().args(line.split(' ')), bench.folder.path());
}

fn in_tree(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)
}

#[test]
fn resnet_makes_few_more_calls_than_in_pytorch_and_waits_once() {
    let bench = bench();
    let Some(whole) = Job::new(RESNET, 1).check(&bench) else {
        return;
    };
    // Quantising moves 28 bytes for each parameter, the way back to floats 16, the update 24.
    assert!(whole.bytes_moved < 92 * PARAMETERS, "{whole:?}");
    export_weights(&bench);
    let frozen = Job::new(FROZEN, 1).check(&bench).unwrap();
    assert!(frozen.bytes_moved < 9 * PARAMETERS, "{frozen:?}");
}

#[test]
#[ignore = "trains a dozen jobs, and exports a network with PyTorch"]
fn long_all_cases_make_few_more_calls_than_in_pytorch_and_wait_once() {
    if python().is_none() {
        return;
    }
    let bench = bench();
    let folder = bench.folder.path();
    for shards in [1, 8] {
        for reproducibility in ["bitwise", "fast"] {
            let job = Job {
                reproducibility,
                ..Job::new(RESNET, shards)
            };
            job.check(&bench);
        }
    }
    export_weights(&bench);
    let tasks = in_tree("deploy/examples/tasks");
    let known = env::var_os("PYTHONPATH").unwrap_or_default();
    let path = env::join_paths(env::split_paths(&known).chain([tasks.clone()])).unwrap();
    let mut export = convoy();
    export
        .args(["model", "export"])
        .arg(tasks.join("segmentation/model.py"));
    export.args("-o net.graph --classes 4 --size 32".split(' '));
    output(
        export
            .env("PYTHONPATH", path)
            .env("PYTHONDONTWRITEBYTECODE", "1"),
        folder,
    );
    for shards in [1, 8] {
        Job::new(UNET, shards).check(&bench);
        for epochs in [1, 2] {
            Job {
                epochs,
                ..Job::new(FROZEN, shards)
            }
            .check(&bench);
        }
    }
    let pair = Job {
        workers: 2,
        ..Job::new(FROZEN, 2)
    };
    let step = pair.count(&bench).unwrap();
    assert!(step.collective_bytes < 5 * HEAD_PARAMETERS, "{step:?}");
}

#[test]
#[ignore = "imports PyTorch"]
fn long_pytorch_makes_the_calls_that_jobs_are_compared_with() {
    let Some(python) = python() else {
        return;
    };
    for cases in PYTORCH.chunk_by(|one, next| one.0 == next.0) {
        let stand_in = StandIn::new().traced();
        let mut command = Command::new(&python);
        command
            .arg("deploy/benchmarks/pytorch_steps.py")
            .arg(cases[0].0)
            .args(cases.iter().map(|(_, shards, _)| shards.to_string()))
            .envs(stand_in.python_environment());
        output(&mut command, &in_tree(""));
        let steps = stand_in.steps();
        for ((case, shards, _), step) in cases.iter().zip(&steps) {
            print(&format!("PyTorch, {case}, {shards} micro-batches"), step);
        }
        let found = steps.iter().map(|step| (step.calls, step.synchronisations));
        let expected = cases.iter().map(|(.., calls)| (*calls, 1));
        assert_eq!(Vec::from_iter(found), Vec::from_iter(expected));
    }
}
