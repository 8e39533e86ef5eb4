//! Tests that the files and images of a script can be fetched, shown and deleted.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::os::unix::fs::symlink;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::python::ScriptJob;
use harness::{Site, eventually, files_below};
use serde_json::{Value, json};

/// `large.txt` needs several parts, and `false.png` only has the path of an image.
const CODE: &str = "
import os, pathlib
def report(model, progress):
    folder = pathlib.Path(os.environ['CONVOY_OUTPUT_DIR'])
    (folder / 'large.txt').write_text('0123456789' * 20_000)
    (folder / 'model.safetensors').write_text('mine')
    (folder / 'images/step-00000001').mkdir(parents=True, exist_ok=True)
    (folder / 'images/step-00000001/false.png').write_text('<svg></svg>')
    return {'../<b>': torch.rand(3, 8, 8)}";
const FLAGS: &str = "--workers 1 --set python.report=true --set training.epochs=2";
const IMAGE: &str = "images/step-00000010/%2E.%2F%3Cb%3E.png";

#[test]
#[ignore = "starts a cluster, and PyTorch for two jobs"]
fn long_files_of_a_script_are_fetched_shown_and_deleted_only_on_request() {
    let Some(job) = ScriptJob::tiny(CODE) else {
        return;
    };
    check_cluster(&job);
    check_ended_run(&job);
}

#[test]
#[ignore = "starts PyTorch"]
fn long_files_of_the_original_stay_when_those_of_a_copied_project_are_deleted() {
    let Some(job) = ScriptJob::tiny(CODE) else {
        return;
    };
    let folders = "--set checkpoints.folder=saved --set logging.tensorboard=curves";
    job.train(&format!("{FLAGS} {folders}"));
    fs::create_dir(job.path("copy")).unwrap();
    let originals = [".convoy", "saved", "curves"].map(|name| job.path(name));
    let mut copy = Command::new("cp");
    copy.arg("-a").args(&originals).arg(job.path("copy"));
    assert!(copy.status().unwrap().success());
    let before = originals.each_ref().map(|folder| files_below(folder));

    let remove = "rm train-1 --work-dir copy/.convoy --files --models";
    job.expect(remove, 0, &[]);
    assert_eq!(originals.map(|folder| files_below(&folder)), before);
    assert!(!job.path("copy/saved/train-1").exists());
}

fn check_cluster(job: &ScriptJob) {
    let mut site = Site::start(&["a"]);
    for file in ["train.py", "train.toml"] {
        fs::copy(job.path(file), site.laptop().join(file)).unwrap();
    }
    site.convoy(&format!("submit train.toml --wait {FLAGS}"))
        .unwrap();
    let on_a = site.node("a").join("checkpoints/train-1");
    symlink(site.laptop(), on_a.join("link")).unwrap();
    assert_images_are_served(&site.endpoints(), "");
    site.convoy("fetch train-1 --files").unwrap();
    let fetched = site.laptop().join("train-1-files");
    assert_is_complete(&fetched, "a");
    let error = site.convoy("fetch train-1 --files").unwrap_err();
    assert!(error.contains("--force"), "{error}");

    // The copies of a drain take the place of their originals, and another version is kept too.
    site.add_nodes(&["b"], &[]);
    site.convoy("drain a --wait").unwrap();
    site.kill("a");
    eventually("the node is lost", || site.node_state("a") == "lost");
    assert_images_are_served(&site.endpoints(), "");
    let on_b = site.node("b").join("checkpoints/train-1");
    fs::write(on_b.join("notes.txt"), "of b").unwrap();
    fs::write(on_b.join("drained-nodes/a/notes.txt"), "of a").unwrap();
    let messages = site.convoy("fetch train-1 --files --force").unwrap();
    assert!(!messages.contains("warning"), "{messages}");
    let is_note = |path: &PathBuf| path.ends_with("notes.txt");
    let notes = files_below(&fetched).into_iter().filter(is_note);
    assert_eq!(notes.count(), 2);
    assert!(!fetched.join("drained-nodes").exists());

    site.convoy("forget a").unwrap();
    let messages = site.convoy("rm train-1").unwrap();
    assert!(messages.contains("`convoy rm --files`"), "{messages}");
    site.convoy("rm train-1 --files --dry-run").unwrap();
    assert!(on_b.join("drained-nodes/a").join(IMAGE).is_file());
    site.convoy("rm train-1 --files").unwrap();
    assert!(!on_b.join("drained-nodes").exists() && !on_b.join("notes.txt").exists());
    site.convoy("fetch train-1").unwrap();
}

/// The checkpoints are in the work folder, whose records must not pass for the script's files.
fn check_ended_run(job: &ScriptJob) {
    job.train(&format!("{FLAGS} --set checkpoints.folder=.convoy"));
    let mut dashboard = job.bench.start("dashboard --work-dir .convoy");
    let url = dashboard.wait_for_line("http://").to_owned();
    let (endpoint, token) = url.split_once("/jobs?token=").unwrap();
    assert_images_are_served(endpoint, &format!("Authorization: Bearer {token}\r\n"));
    drop(dashboard);

    let remove = "rm train-1 --work-dir .convoy";
    job.expect(remove, 0, &["`convoy rm --files`"]);
    job.expect("fetch train-1 --files --out out --work-dir .convoy", 0, &[]);
    assert_is_complete(&job.path("out"), "local");
    job.expect(&format!("{remove} --files --dry-run"), 0, &[IMAGE]);
    job.expect(&format!("{remove} --files --models"), 0, &[]);
    assert!(!job.path(".convoy/train-1").exists());
}

fn assert_is_complete(folder: &Path, node: &str) {
    let own_model = format!("from-{node}/model.safetensors");
    let expected = [
        own_model.as_str(),
        "images/step-00000001/false.png",
        "images/step-00000005/%2E.%2F%3Cb%3E.png",
        IMAGE,
        "large.txt",
        "model.safetensors",
    ];
    assert_eq!(files_below(folder), expected.map(PathBuf::from).into());
    let read = |path: &str| fs::read(folder.join(path)).unwrap();
    assert!(read("large.txt") == b"0123456789".repeat(20_000));
    assert_eq!(read(&own_model), b"mine");
    assert!(read("model.safetensors").len() > 100);
}

fn assert_images_are_served(endpoint: &str, headers: &str) {
    let get = |rest: &str| {
        let address = endpoint.strip_prefix("http://").unwrap();
        let mut stream = TcpStream::connect(address).unwrap();
        let request = format!("GET /v1/jobs/train-1/images{rest} HTTP/1.0\r\n");
        write!(stream, "{request}Host: {address}\r\n{headers}\r\n").unwrap();
        let mut response = Vec::new();
        stream.read_to_end(&mut response).unwrap();
        String::from_utf8_lossy(&response).into_owned()
    };
    let list = get("?from_step=2");
    let list: Value = serde_json::from_str(list.split_once("\r\n\r\n").unwrap().1).unwrap();
    let images = json!([{"name": "../<b>", "steps": [5, 10]}]);
    assert_eq!(list, json!({"images": images, "warnings": []}));
    let image = get("/10?name=..%2F%3Cb%3E");
    for part in ["content-type: image/png", "nosniff", "IHDR"] {
        assert!(image.contains(part), "{image}");
    }
    let error = get("/1?name=false");
    assert!(error.contains("not a PNG file"), "{error}");
}
