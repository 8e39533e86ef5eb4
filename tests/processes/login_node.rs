//! Tests that commands run on a cluster's login node fill the caches (Hugging Face Hub weights,
//! file hashes) that a later run on compute nodes uses.

use std::fs;
use std::io::Write;
use std::net::TcpListener;
use std::os::unix::fs::MetadataExt;

use harness::{TestBench, eventually, files_below};

use crate::downloads::serve_with;
use crate::inputs::{assert_contains_all, write_image};

/// Makes the job of `convoy new` quick.
const QUICK_SETTINGS: &str = "--set training.epochs=1 --set data.image_size=32";

fn bench_with_images() -> TestBench {
    let bench = TestBench::new();
    for seed in 0..40 {
        let name = format!("photos/{}/{seed}.png", seed % 2);
        write_image(&bench.folder.path().join(name), seed);
    }
    bench
}

/// Runs a command that must succeed, with the Hub at `hub`, and returns its standard error.
fn convoy(bench: &TestBench, hub: &str, line: &str) -> String {
    let output = bench
        .command(line)
        .env_remove("HF_HUB_OFFLINE")
        .env("HF_ENDPOINT", hub)
        .env("HF_HUB_CACHE", bench.folder.path().join("hub"))
        .output()
        .unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stderr).unwrap()
}

#[test]
#[ignore = "waits three times for a Hub that never answers"]
fn long_new_job_trains_from_the_cache_if_the_hub_is_unresponsive() {
    let bench = bench_with_images();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let unresponsive_hub = format!("http://{}", listener.local_addr().unwrap());
    let warning = convoy(&bench, &unresponsive_hub, "new photos --out first.toml");
    assert_contains_all(
        &warning,
        &[
            "warning: could not download the initial weights",
            "convoy validate",
        ],
    );
    let run = format!("run --workers 1 {QUICK_SETTINGS}");
    convoy(
        &bench,
        &unresponsive_hub,
        &format!("{run} first.toml --set model.init= --set model.freeze="),
    );
    convoy(
        &bench,
        &unresponsive_hub,
        "checkpoint export checkpoints/first-1 --out hub.safetensors",
    );
    convoy(&bench, &serve_hub(&bench), "new photos");
    convoy(&bench, &unresponsive_hub, &format!("{run} photos.toml"));
}

#[test]
fn new_downloads_the_starting_weights() {
    let bench = bench_with_images();
    let folder = bench.folder.path();
    fs::write(folder.join("hub.safetensors"), "weights").unwrap();
    convoy(&bench, &serve_hub(&bench), "new photos");
    let cache = folder.join("hub/models--timm--resnet18.a1_in1k");
    let commit = fs::read_to_string(cache.join("refs/main")).unwrap();
    let file = cache.join(format!("snapshots/{commit}/model.safetensors"));
    assert_eq!(fs::read(file).unwrap(), b"weights");
}

/// Starts a mock Hub that serves `hub.safetensors` for every model.
fn serve_hub(bench: &TestBench) -> String {
    let file = bench.folder.path().join("hub.safetensors");
    let head = format!(
        "HTTP/1.0 200 OK\r\nx-repo-commit: {}\r\netag: {}\r\ncontent-length: {}\r\n\r\n",
        "a".repeat(40),
        convoy_files::sha256_of(&file).unwrap(),
        file.metadata().unwrap().len()
    );
    serve_with(move |request, mut stream| {
        stream.write_all(head.as_bytes()).unwrap();
        if request.starts_with("GET") {
            stream.write_all(&fs::read(&file).unwrap()).unwrap();
        }
    })
}

#[test]
fn run_after_validate_hashes_no_file() {
    let bench = bench_with_images();
    let spec = bench.folder.path().join("job.toml");
    let text = r#"name = "photos"
model = { name = "small_cnn" }
data = { format = "images", train = "photos", test = "photos", image_size = 16 }
training = { epochs = 1, global_batch = 40, data_shards = 1 }
optimizer = { name = "sgd", learning_rate = 0.01 }
checkpoints = { folder = "checkpoints" }"#;
    fs::write(&spec, text).unwrap();
    let modified_at = spec.metadata().unwrap().modified().unwrap();
    eventually("the files are old enough to be stamped", || {
        modified_at.elapsed().is_ok_and(|age| age.as_millis() > 50)
    });
    // Hashing a file caches the result as a "stamp", which changes the stamp file's length or
    // inode.
    let stamps_after = |line| {
        let output = bench
            .command(line)
            .env_remove("CONVOY_CACHE")
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        let folder = bench.folder.path().join(".convoy/.inputs/stamps");
        let files = files_below(&folder).into_iter();
        let files = files.map(|name| folder.join(name).metadata().unwrap());
        Vec::from_iter(files.map(|file| (file.ino(), file.len())))
    };
    let stamps = stamps_after("validate job.toml");
    assert_eq!(stamps.len(), 1);
    assert_eq!(stamps_after("run job.toml --workers 1"), stamps);
}
