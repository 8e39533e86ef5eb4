//! Runs the commands of the first tutorial as they stand on its page, and checks the results that
//! it promises.

mod lightning;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::net::Ipv4Addr;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs};

use convoy_data::synthetic::{FileCompression, SyntheticDataset};
use harness::{Run, RunOutcome, TestFolder, binary, report_skipped};
use tokio::net::TcpSocket;

const PAGE: &str = include_str!("../../docs/tutorial/first-job.md");

/// Where `cargo xtask quickstart` leaves the dataset, relative to the clone.
const DATASET: &str = ".data/fashion-mnist";

/// A block that contains one of these installs software, and is never run.
const INSTALL_COMMANDS: [&str; 2] = ["cargo xtask", "pip install"];

/// Stands in for Fashion-MNIST. It is large enough that seconds of training remain when the
/// tutorial kills a worker.
const SMALL_DATASET: SyntheticDataset = SyntheticDataset {
    train_samples: 960,
    test_samples: 50,
    side_px: 28,
    classes: 10,
    seed: 7,
    compression: FileCompression::Gzip,
};

/// The page shows 88.5%, and says that other CPUs give slightly different results.
const MIN_ACCURACY_PERCENT: f64 = 86.0;

fn repository() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

/// The contents of the page's `sh` blocks, except those that install software.
fn command_blocks() -> impl Iterator<Item = &'static str> {
    PAGE.split("```sh\n")
        .skip(1)
        .map(|rest| rest.split_once("```").unwrap().0)
        .filter(|block| !INSTALL_COMMANDS.iter().any(|word| block.contains(word)))
}

/// Creates a folder `convoy` with what the tutorial needs of a clone, except the dataset.
fn create_clone(parent: &Path) -> PathBuf {
    let clone = parent.join("convoy");
    fs::create_dir_all(clone.join(".data")).unwrap();
    symlink(repository().join("deploy"), clone.join("deploy")).unwrap();
    clone
}

/// Runs `script` in `folder` with the extra environment `variables`, awaits it with `wait`, and
/// returns its output. Every command must succeed.
fn run_script(
    folder: &Path,
    script: &str,
    variables: &BTreeMap<String, OsString>,
    wait: fn(Run) -> RunOutcome,
) -> String {
    let path = format!(
        "{}:{}",
        binary("convoy").parent().unwrap().display(),
        env::var("PATH").unwrap()
    );
    // Commands ask a cluster before they look for local runs. A port that is bound but does not
    // listen refuses them, whatever else runs on this machine.
    let no_cluster = TcpSocket::new_v4().unwrap();
    no_cluster.bind((Ipv4Addr::LOCALHOST, 0).into()).unwrap();
    let address = no_cluster.local_addr().unwrap();
    let mut shell = Command::new("bash");
    shell
        .args(["-eo", "pipefail", "-c", &format!("exec 2>&1\n{script}")])
        .envs(variables)
        .env("PATH", path)
        .env("CONVOY_COORDINATORS", format!("http://{address}"))
        .current_dir(folder);
    let outcome = wait(Run::start(shell, folder));
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    outcome.text
}

/// The word after each occurrence of `label`, skipping the borders of tables.
fn words_after<'a>(output: &'a str, label: &str) -> Vec<&'a str> {
    let first_word = |rest: &'a str| {
        let mut words = rest.split_whitespace();
        words.find(|word| word.starts_with(char::is_alphanumeric))
    };
    output.split(label).skip(1).filter_map(first_word).collect()
}

fn assert_promised_results(clone: &Path, output: &str) {
    assert!(clone.join("../first-job/report.html").is_file());
    let predictions = words_after(output, "clothes/test/trouser/1.png");
    assert_eq!(predictions, ["trouser"; 2], "{output}");

    // Each job prints its hash in the closing table, and again in `convoy checkpoint show`.
    let hashes = words_after(output, "weights SHA-256");
    assert_eq!(hashes, [hashes[0]; 4], "{output}");
    assert_eq!(hashes[0].len(), 64, "{output}");

    // The kill ended the first generation. Worker 0 was not restarted (only the second run is
    // verbose, and prints starts), and no step was restored from a checkpoint.
    let (_, history) = output.rsplit_once("history").unwrap();
    assert!(history.matches("generation").count() >= 2, "{output}");
    assert_eq!(output.matches("worker 0 started").count(), 1, "{output}");
    for phrase in ["8 of 8 proven", "only steps in flight"] {
        assert!(PAGE.contains(phrase), "the page lacks {phrase:?}");
        assert!(output.contains(phrase), "{phrase:?} is not in:\n{output}");
    }
}

#[test]
fn tutorial_ends_with_the_same_weights_after_a_killed_worker() {
    let folder = TestFolder::new();
    let clone = create_clone(folder.path());
    SMALL_DATASET.write(&clone.join(DATASET)).unwrap();
    let without_onnx = command_blocks().filter(|block| !block.contains(".onnx"));
    let script = String::from_iter(without_onnx);
    let output = run_script(&clone, &script, &BTreeMap::new(), Run::wait);
    assert_promised_results(&clone, &output);
}

#[test]
#[ignore = "trains on Fashion-MNIST twice, and exports with PyTorch"]
fn long_tutorial_learns_fashion_mnist_and_exports_onnx() {
    if env::var_os("CONVOY_PYTHON").is_none() {
        report_skipped(
            "set CONVOY_PYTHON=python3 where that has torch 2.11.0, onnx, onnxscript and onnxruntime",
        );
        return;
    }
    let folder = TestFolder::new();
    let clone = create_clone(folder.path());
    symlink(repository().join(DATASET), clone.join(DATASET)).unwrap();
    let script = String::from_iter(command_blocks());
    let output = run_script(&clone, &script, &BTreeMap::new(), Run::wait_long);
    assert_promised_results(&clone, &output);
    assert!(clone.join("../first-job/clothes.onnx").is_file());
    // Only `convoy evaluate` begins a line with this word.
    let percentage = words_after(&output, "\naccuracy")[0];
    let accuracy: f64 = percentage.trim_end_matches('%').parse().unwrap();
    assert!(accuracy >= MIN_ACCURACY_PERCENT, "{output}");
}
