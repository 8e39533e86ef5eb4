//! Tests that `convoy profile` names what makes a running job slow, and changes nothing.

use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use harness::python::{ScriptJob, assert_same_results};
use harness::{IMAGES, Run, Site, TestBench, eventually, write_dataset};
use serde_json::Value;

/// The file `brake` says which part of a script is slow. That changes no result.
const BRAKES: &str = "
import os, pathlib, time
def brake():
    try:
        return pathlib.Path('brake').read_text()
    except FileNotFoundError:
        return ''
";
const SLOW_LOADER_OR_WORKER: &str = "
read, quick_loss = Points.__getitem__, loss
def slow_read(self, index):
    if brake() == 'loaders':
        time.sleep(0.03)
    return read(self, index)
Points.__getitem__ = slow_read
def loss(model, batch, progress):
    if brake() == str(os.getpid()):
        time.sleep(0.2)
    return quick_loss(model, batch, progress)";
/// One epoch of 300 steps, which takes long only while `brake` exists.
const LONG_EPOCH: &str = "--set python.parameters.samples=4800 --set training.epochs=1";

/// Starts the run `train-1` with two workers, and waits for its first step.
fn start_training(job: &ScriptJob, flags: &str) -> Run {
    let line = format!("run train.toml --workers 2 --summary summary.json {LONG_EPOCH} {flags}");
    let run = job.bench.start(line.trim());
    wait_for_step(&job.bench, "train-1");
    run
}

fn wait_for_step(bench: &TestBench, job: &str) {
    eventually("the job trains", || {
        let output = bench.command(&format!("describe {job} -o json")).output();
        let view: Value = serde_json::from_slice(&output.unwrap().stdout).unwrap_or_default();
        view["progress"]["step"].as_u64() > Some(0)
    });
}

/// Lets the run finish, and asserts that it kept its workers and has the results of one that was
/// not profiled.
fn assert_undisturbed(job: &ScriptJob, run: Run) {
    fs::remove_file(job.path("brake")).unwrap();
    let outcome = run.wait_long();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    assert!(!outcome.text.contains("stalled"), "{}", outcome.text);
    assert!(!job.logs().contains("evict"), "{}", job.logs());
    let summary = job.bench.summary();
    assert_same_results(&summary, &job.train(&format!("--workers 1 {LONG_EPOCH}")));
}

/// The first entry of a list in the recording of the profile's `index`th worker.
fn costliest<'a>(profile: &'a Value, index: usize, list: &str) -> &'a str {
    let name = profile["workers"][index]["recording"][list][0]["name"].as_str();
    name.unwrap_or_else(|| panic!("no {list} in {profile:#}"))
}

/// Unlike `ScriptJob::expect`, this does not wait for the end of the run.
fn profile_text(job: &ScriptJob, flags: &str, phrases: &[&str]) -> String {
    let mut command = job.bench.command(&format!("profile train-1 {flags}"));
    let output = command.output().unwrap();
    let text = String::from_utf8([output.stdout, output.stderr].concat()).unwrap();
    assert!(output.status.success(), "{text}");
    for phrase in phrases {
        assert!(text.contains(phrase), "{text}");
    }
    text
}

fn count_spans(trace: &Value, name_part: &str) -> usize {
    let events = trace["traceEvents"].as_array().unwrap().iter();
    let names = events.filter_map(|event| event["name"].as_str());
    names.filter(|name| name.contains(name_part)).count()
}

fn read_trace(bench: &TestBench, job: &str) -> Value {
    let path = bench.folder.path().join(format!("{job}.trace.json"));
    serde_json::from_slice(&fs::read(path).unwrap()).unwrap()
}

#[test]
#[ignore = "half a minute"]
fn long_profile_names_the_line_of_a_sleeping_loader_and_of_a_slow_worker_and_changes_no_bit() {
    let Some(job) = ScriptJob::tiny(&format!("{BRAKES}{SLOW_LOADER_OR_WORKER}")) else {
        return;
    };
    job.write("brake", "loaders");
    let run = start_training(&job, "--set training.data_threads=1");
    let profile = job.bench.json("profile train-1 --steps 4");
    for worker in [0, 1] {
        let line = costliest(&profile, worker, "loader_lines");
        assert!(line.starts_with("train.py, line "), "{profile:#}");
        assert!(
            line.ends_with("in slow_read: time.sleep(0.03)"),
            "{profile:#}"
        );
    }
    let trace = read_trace(&job.bench, "train-1");
    assert!(count_spans(&trace, "time.sleep(0.03)") > 0);
    assert!(count_spans(&trace, "(waiting for a batch)") > 0);
    // Four data shards in each of four steps.
    assert_eq!(count_spans(&trace, "aten::cross_entropy_loss"), 16);

    let pid = &job.bench.json("describe train-1")["workers"][1]["pid"];
    job.write("brake", &pid.to_string());
    let profile = job.bench.json("profile train-1 --steps 4");
    let lines = [0, 1].map(|worker| costliest(&profile, worker, "lines"));
    assert_eq!(lines[0], "(waiting for other workers)", "{profile:#}");
    assert!(
        lines[1].ends_with("in loss: time.sleep(0.2)"),
        "{profile:#}"
    );
    let phrases = ["worker 1 on ", "time.sleep(0.2)", "OPERATOR", "Perfetto"];
    let text = profile_text(&job, "--worker 1 --steps 2", &phrases);
    assert!(!text.contains("worker 0"), "{text}");
    assert_undisturbed(&job, run);
    job.expect("profile train-1", 1, &["convoy replay train-1 --profile"]);
}

#[test]
#[ignore = "waits for longer than a step timeout"]
fn long_slow_rank_is_found_and_a_slow_or_failing_profiler_is_no_hang() {
    let code = "
def factor(state, batch, progress):
    if brake() and dist.get_rank() == 1:
        time.sleep(0.3)
    return 1.0
export = torch.autograd.profiler.profile.export_chrome_trace
def export_badly(self, path):
    if brake() == 'export':
        time.sleep(15)
        raise OSError('the disk is full')
    export(self, path)
torch.autograd.profiler.profile.export_chrome_trace = export_badly";
    let Some(job) = ScriptJob::linear(&format!("{BRAKES}{code}")) else {
        return;
    };
    job.write("brake", "rank");
    let run = start_training(&job, "--set elastic.step_timeout_s=10");
    let profile = job.bench.json("profile train-1 --steps 4");
    let lines = [0, 1].map(|worker| costliest(&profile, worker, "lines"));
    assert!(
        lines[0].ends_with("in factor: time.sleep(0.3)"),
        "{profile:#}"
    );
    assert_eq!(lines[1], "(waiting for other workers)", "{profile:#}");
    let trace = read_trace(&job.bench, "train-1");
    assert_eq!(count_spans(&trace, "aten::cross_entropy_loss"), 16);

    job.write("brake", "export");
    let phrases = [
        "no operators were recorded",
        "the disk is full",
        "sleep(0.3)",
    ];
    profile_text(&job, "--worker 0 --steps 2", &phrases);
    assert_undisturbed(&job, run);
}

#[test]
fn profile_of_a_graph_names_its_operators_and_changes_no_bit() {
    let bench = TestBench::new();
    let spec = bench.spec(10_000, |text| text);
    let run = bench.start(&format!("run {} --workers 2", spec.display()));
    wait_for_step(&bench, "tiny-1");
    let profile = bench.json("profile tiny-1");
    harness::signal(run.pid(), "INT");
    assert_eq!(run.wait().code, Some(130));
    let recording = &profile["workers"][1]["recording"];
    assert!(
        recording["operators"].to_string().contains("aten::"),
        "{profile:#}"
    );
    let trace = read_trace(&bench, "tiny-1");
    assert!(count_spans(&trace, "convoy::") > 0);
    let step = &recording["first_step"];
    assert!(count_spans(&trace, &format!("step {step}")) > 0);
    bench.expect("verify tiny-1 --all", 0, "");
}

#[test]
#[ignore = "exports a network"]
fn long_profile_of_an_exported_network_names_its_costliest_line() {
    let module = "
from torch import nn

class Net(nn.Module):
    def __init__(self):
        super().__init__()
        self.widen = nn.Conv2d(1, 128, 1)
        self.mix = nn.Conv2d(128, 128, 5)
        self.classify = nn.Linear(128, 4)

    def forward(self, images):
        features = self.widen(images)
        features = self.mix(features)  # \"slow\"
        return self.classify(features.mean((2, 3)))

def model():
    return Net()
";
    let Some(job) = ScriptJob::new(module) else {
        return;
    };
    let export = "model export train.py -o net.graph --size 8 --channels 1";
    job.expect(export, 0, &[]);
    let built_in = "name = \"small_cnn\"\nclasses = 4";
    let spec = job
        .bench
        .spec(10_000, |text| text.replace(built_in, "file = 'net.graph'"));
    let run = job
        .bench
        .start(&format!("run {} --workers 1", spec.display()));
    wait_for_step(&job.bench, "tiny-1");
    let profile = job.bench.json("profile tiny-1");
    harness::signal(run.pid(), "INT");
    assert_eq!(run.wait().code, Some(130));
    assert!(
        costliest(&profile, 0, "lines").contains("self.mix(features)"),
        "{profile:#}"
    );
}

/// Returns the response's status and body.
fn http(site: &Site, method: &str, path: &str, body: &str) -> (u16, Value) {
    let endpoint = site.endpoints();
    let address = endpoint.strip_prefix("http://").unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    let request = format!(
        "{method} /v1/jobs/{path} HTTP/1.0\r\nHost: {address}\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    let status = head.split(' ').nth(1).unwrap().parse().unwrap();
    (status, serde_json::from_str(body).unwrap())
}

#[test]
fn cluster_serves_stacks_and_profiles_over_http_and_explains_refusals() {
    let site = Site::start(&["n1"]);
    write_dataset(&site.laptop().join("data"), IMAGES);
    fs::write(site.laptop().join("tiny.toml"), harness::spec(10_000)).unwrap();
    site.convoy("submit tiny.toml --workers 1").unwrap();
    site.wait_for_job("tiny-1", "it trains", |job| {
        job["progress"]["step"].as_u64() > Some(0)
    });
    let (_, stacks) = http(&site, "GET", "tiny-1/stacks", "");
    assert_eq!(stacks["groups"][0]["workers"][0], 0, "{stacks}");
    assert_eq!(http(&site, "GET", "tiny-1/profile", "").0, 404);
    let start = |body| http(&site, "POST", "tiny-1/profile", body).0;
    assert_eq!(start(r#"{"steps": 101}"#), 400);
    assert_eq!(start(r#"{"workers": [5]}"#), 409);
    assert_eq!(start(r#"{"steps": 1}"#), 202);
    eventually("the profile is complete", || {
        http(&site, "GET", "tiny-1/profile", "").1["is_complete"] == true
    });
    let (_, trace) = http(&site, "GET", "tiny-1/profile/trace", "");
    assert_eq!(count_spans(&trace, "step "), 1);
    assert!(count_spans(&trace, "aten::") > 0);
    site.convoy("profile tiny-1").unwrap();

    site.convoy("pause tiny-1").unwrap();
    site.wait_for_job("tiny-1", "it is paused", |job| job["state"] == "paused");
    let refusal = site.convoy("profile tiny-1").unwrap_err();
    assert!(refusal.contains("resume it first"), "{refusal}");
    site.convoy("exec --name plain -- true").unwrap();
    let refusal = site.convoy("profile plain-2").unwrap_err();
    assert!(refusal.contains("use torch.profiler"), "{refusal}");
}
