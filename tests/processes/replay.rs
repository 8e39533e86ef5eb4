//! Tests of `convoy replay` and `convoy verify`, which compute a job's steps again on one worker.

use std::fs;
use std::path::Path;

use convoy_data::images::layouts::webdataset::append;
use convoy_stores::mock::MockBucket;
use harness::python::ScriptJob;
use harness::{SIDE, SharedNode, Site, TestBench, User, files_below, signal};
use serde_json::Value;

use crate::inputs::write_image;

/// Flips a bit in the last byte of a file.
fn damage(file: &Path) {
    let mut bytes = fs::read(file).unwrap();
    *bytes.last_mut().unwrap() ^= 1;
    fs::write(file, bytes).unwrap();
}

fn newest_checkpoint(bench: &TestBench, job: &str) -> Value {
    let job = bench.json(&format!("describe {job}"));
    job["checkpoints"]
        .as_array()
        .unwrap()
        .last()
        .unwrap()
        .clone()
}

fn assert_verified(report: &Value, from_step: u64, to_step: u64) {
    assert_eq!(report["verified"], true, "{report:#}");
    let intervals = report["intervals"].as_array().unwrap();
    assert_eq!(intervals[0]["from_step"], from_step, "{report:#}");
    let last = intervals.last().unwrap();
    assert_eq!(last["to_step"], to_step, "{report:#}");
    assert_eq!(last["replayed_sha256"], last["recorded_sha256"]);
}

#[test]
fn job_that_lost_a_worker_and_changed_its_size_is_verified_until_its_files_change() {
    let bench = TestBench::new();
    // The job trains on until the kill arrives, so it has many epochs to spare.
    let _ = bench.spec(30, |spec| spec + "every_epochs = 12\n");
    let mut run = bench.start("run tiny.toml --plain --workers 2 --pause-after-epoch 15");
    run.wait_for_line_with("evaluation after step");
    signal(run.processes("convoy-worker")[0], "KILL");
    let outcome = run.wait();
    assert!(outcome.text.contains("SIGKILL"), "{}", outcome.text);
    bench.expect("run tiny.toml --workers 1 --resume", 0, "finished");

    let report = bench.json("verify tiny-1 --all");
    assert_verified(&report, 0, 300);
    assert_ne!(report["intervals"][0]["nodes"][0], Value::Null);
    bench.expect("verify tiny-1 --step 301", 2, "cover only steps 1 to 300");

    let folder = newest_checkpoint(&bench, "tiny-1")["folder"].take();
    let folder = bench.folder.path().join(folder.as_str().unwrap());
    let mut files = files_below(&folder).into_iter();
    let slice = files.find(|file| file.extension().is_some_and(|end| end == "safetensors"));
    damage(&folder.join(slice.unwrap()));
    let changed = "the checkpoint after step 300 is modified";
    bench.expect("verify tiny-1", 1, changed);
    damage(&bench.folder.path().join("data/train-images-idx3-ubyte"));
    bench.expect("verify tiny-1", 1, "train-images-idx3-ubyte\" has changed");
}

#[test]
fn replay_equals_the_record_and_shows_file_names_as_text() {
    let bench = TestBench::new();
    let root = bench.folder.path();
    for seed in 0..24 {
        let name = format!("photos/<i>{}/<script>{seed}.png", seed % 4);
        write_image(&root.join(name), seed);
    }
    let spec = format!(
        r#"name = "photos"
model = {{ name = "small_cnn" }}
data = {{ format = "images", train = "photos", test = "photos", image_size = {SIDE} }}
training = {{ epochs = 2, global_batch = 6, data_shards = 2 }}
optimizer = {{ name = "sgd", learning_rate = 0.01 }}
checkpoints = {{ folder = "checkpoints" }}
"#
    );
    fs::write(root.join("job.toml"), spec).unwrap();
    bench.expect("run job.toml --workers 2", 0, "finished");

    let report = bench.json("replay photos-1 --step 8 --report step.html");
    assert_eq!(report["result"], "equal", "{report:#}");
    let explanation = report["explanation"].as_str().unwrap();
    assert!(
        explanation.contains("the loss is bit-identical"),
        "{explanation}"
    );
    assert!(explanation.contains("the checkpoint"), "{explanation}");
    let samples = report["samples"].as_array().unwrap().iter();
    let losses = Vec::from_iter(samples.map(|sample| sample["loss"].as_f64().unwrap()));
    assert!(losses.len() == 6 && losses.iter().rev().is_sorted());
    let mean = losses.iter().sum::<f64>() / 6.0;
    assert!((mean - report["loss"].as_f64().unwrap()).abs() < 1e-4);
    assert!(report["layers"][0]["gradient_rms"].as_f64() > Some(0.0));
    let page = fs::read_to_string(root.join("step.html")).unwrap();
    assert_eq!(page.matches("<img").count(), 6);
    assert_eq!(page.matches("<summary>&lt;i&gt;").count(), 6);
    assert_eq!(page.matches("href=\"file:///").count(), 6);
    assert!(!page.contains("<script>") && !page.contains("<i>"));

    bench.expect("replay photos-1", 0, "the worst spike");
    bench.expect(
        "replay photos-1 --step 9",
        2,
        "only steps 1 to 8 of job photos-1 can be replayed",
    );
}

#[test]
#[ignore = "starts nine workers"]
fn long_forks_and_fine_tuned_jobs_are_verified_and_fast_ones_are_only_close() {
    let bench = TestBench::new();
    let _ = bench.spec(2, |spec| spec + "every_steps = 7\nkeep_last = 16\n");
    bench.expect("run tiny.toml --workers 1", 0, "finished");
    let fork = "fork tiny-1 --step 7 --set optimizer.learning_rate=0.01";
    bench.expect(fork, 0, "finished");
    assert_verified(&bench.json("verify tiny-2 --all"), 7, 20);
    bench.expect(
        "replay tiny-2 --step 7",
        2,
        "only steps 8 to 20 of job tiny-2 can be replayed",
    );

    bench.expect("fetch tiny-1 --out init.safetensors", 0, "");
    let fine_tune = "run tiny.toml --workers 1 --set model.init=init.safetensors";
    bench.expect(fine_tune, 0, "finished");
    fs::remove_file(bench.folder.path().join("init.safetensors")).unwrap();
    assert_verified(&bench.json("verify tiny-3 --all"), 0, 20);

    let fast = "--set training.reproducibility=fast --set training.data_shards=6";
    bench.expect(&format!("run tiny.toml --workers 2 {fast}"), 0, "finished");
    let outcome = bench.start("verify tiny-4").wait();
    assert_eq!(outcome.code, Some(1), "{}", outcome.text);
    assert!(
        outcome.text.contains("exact match is not expected"),
        "{}",
        outcome.text
    );
    assert!(!outcome.text.contains("hardware fault"), "{}", outcome.text);
}

#[test]
#[ignore = "starts PyTorch four times"]
fn long_replay_of_a_script_shows_what_each_layer_returned() {
    // The norm's operator also returns the inverse deviation of its small input, which is large.
    let code = "
class Normalised(nn.Module):
    def __init__(self):
        super().__init__()
        self.norm = nn.LayerNorm(8, eps=1e-12)
        self.head = nn.Linear(8, 4)

    def forward(self, points, labels):
        logits = self.head(self.norm(points * 0.01))
        return 100 * nn.functional.cross_entropy(logits, labels)

def model():
    return Normalised()

def loss(model, batch, progress):
    return model(batch[0], batch[1])

def optimizer(model, steps):
    return torch.optim.SGD(model.parameters(), 1e-3)

del evaluate";
    for ranks in [false, true] {
        let Some(job) = ScriptJob::tiny(code) else {
            return;
        };
        job.train(&format!("--workers 1 --set python.ranks={ranks}"));
        let report = job.bench.json("replay train-1 --step 1");
        let [norm, head] = &report["layers"].as_array().unwrap()[..] else {
            panic!("{report:#}");
        };
        let rms = |layer: &Value| layer["activation_rms"].as_f64().unwrap();
        assert!((rms(norm) - 1.0).abs() < 1e-3, "{norm}");
        assert!(rms(head) < 2.0, "{head}");
        assert!(head["gradient_rms"].as_f64() > Some(0.0), "{head}");
    }
}

#[test]
#[ignore = "starts PyTorch five times"]
fn long_script_is_replayed_from_its_pinned_code_and_a_wrong_state_is_found() {
    // The file stands for a machine that miscalculates. The checkpoints pass their own checksums.
    let code = "
import os
plain_loss = loss
def loss(model, batch, progress):
    return plain_loss(model, batch, progress) * (6 if progress.step == 12 else 1)

def after_step(model, progress):
    if progress.step == 17 and os.path.exists('brake'):
        model.rare.data += 1e-3";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    job.write("brake", "");
    job.train("--workers 2 --set checkpoints.keep_last=8");
    job.write("train.py", "raise SystemExit('edited since')");
    job.expect("verify train-1 --all", 0, &["is verified: steps 1 to 20"]);
    let phrases = [
        "13 of job train-1: the worst spike",
        "matches the original run",
    ];
    job.expect("replay train-1", 0, &phrases);

    fs::remove_file(job.path("brake")).unwrap();
    let phrases = [
        "to 20: different",
        "rare",
        "files or packages that have changed",
        "nodes that trained these steps (",
        "not verified: 1 of",
    ];
    job.expect("verify train-1 --all", 1, &phrases);
}

#[test]
#[ignore = "starts a cluster"]
fn long_exported_network_of_a_cluster_is_verified_with_the_inputs_of_the_nodes() {
    let site = Site::start(&["a", "b"]);
    let (laptop, side) = (site.laptop(), SIDE as usize);
    harness::write_dataset(&laptop.join("data"), harness::IMAGES);
    convoy_network::example::write(&laptop.join("net.graph"), [1, side, side], 4).unwrap();
    let spec = harness::spec(crate::ENDLESS_EPOCHS);
    let spec = spec.replace("name = \"small_cnn\"", "file = \"net.graph\"");
    fs::write(
        laptop.join("job.toml"),
        spec + "every_epochs = 5\nkeep_last = 16\n",
    )
    .unwrap();
    site.convoy("submit job.toml --workers 2").unwrap();
    fs::remove_dir_all(laptop.join("data")).unwrap();
    fs::remove_file(laptop.join("net.graph")).unwrap();
    let has_checkpoints = |job: &Value| job["checkpoints"][1].is_object();
    site.wait_for_job("tiny-1", "two checkpoints", has_checkpoints);

    let running = site.json("verify tiny-1");
    assert_eq!(running["verified"], true, "{running:#}");
    site.convoy("cancel tiny-1").unwrap();
    let ended = site.json("verify tiny-1 --step 1");
    assert_eq!(ended["verified"], true, "{ended:#}");
    assert_eq!(ended["intervals"][0]["nodes"], Value::from(["a", "b"]));
    assert_eq!(site.json("replay tiny-1 --step 3")["result"], "equal");
}

#[test]
#[ignore = "starts a cluster"]
fn long_streamed_job_is_verified_in_a_cluster_and_as_a_run() {
    let (site, bucket) = (Site::start(&["a", "b"]), MockBucket::start());
    let image = site.laptop().join("image.png");
    for shard in 0..4 {
        let mut archive = tar::Builder::new(Vec::new());
        for sample in shard * 12..(shard + 1) * 12 {
            write_image(&image, sample);
            let (png, class) = (fs::read(&image).unwrap(), (sample % 4).to_string());
            append(&mut archive, &format!("{sample}.png"), &png).unwrap();
            append(&mut archive, &format!("{sample}.cls"), class.as_bytes()).unwrap();
        }
        bucket.put(&format!("train-{shard}.tar"), archive.into_inner().unwrap());
    }
    bucket.put("test-0.tar", bucket.get("train-0.tar").unwrap());
    let mut spec = format!(
        r#"name = "shards"
model = {{ name = "small_cnn" }}
data = {{ format = "images", train = "s3://data/train-*.tar", test = "s3://data/test-*.tar", image_size = {SIDE}, stream = true }}
training = {{ epochs = 2, global_batch = 6, data_shards = 2 }}
optimizer = {{ name = "sgd", learning_rate = 0.01 }}
checkpoints = {{ folder = "checkpoints" }}
[env]
"#
    );
    for (name, value) in bucket.variables() {
        spec += &format!("{name} = {value:?}\n");
    }
    fs::write(site.laptop().join("job.toml"), spec).unwrap();
    site.convoy("submit job.toml --workers 2 --wait").unwrap();
    assert_verified(&site.json("verify shards-1 --all"), 0, 16);
    assert_eq!(site.json("replay shards-1 --step 11")["result"], "equal");
    let run = "run job.toml --workers 1 --set name=local";
    site.convoy(run).unwrap();
    assert_verified(&site.json("verify local-1 --all"), 0, 16);
}

#[test]
#[ignore = "starts a cluster with users"]
fn long_member_verifies_with_local_files_and_another_user_must_trust_the_job() {
    let Some(mut node) = SharedNode::join("") else {
        return;
    };
    node.start("exec \"$@\"", |_| {});
    node.write(
        "job.toml",
        &(harness::spec(1) + "[env]\nMKL_VERBOSE = '0'\n"),
    );
    node.run(User::Member, "convoy submit job.toml --workers 1 --wait");
    let assert_refused = |user, line, phrase| {
        let (success, [_, error]) = node.try_run(user, line);
        assert!(!success && error.contains(phrase), "{line}: {error}");
    };

    let (verify, labels) = ("convoy verify tiny-1", "data/train-labels-idx1-ubyte");
    let elsewhere = "convoy verify tiny-1 --spec-folder elsewhere";
    assert_refused(User::Member, elsewhere, "--spec-folder");
    damage(&node.path(labels));
    assert_refused(User::Member, verify, "the one that job tiny-1 trained on");
    damage(&node.path(labels));
    assert!(node.run(User::Member, verify).contains("is verified"));

    assert_refused(User::Admin, verify, "add --trust");
    node.run(User::Admin, "convoy verify tiny-1 --trust");
}
