//! Tests the status API, dashboard and metrics of a running job with external tools.

use std::collections::BTreeSet;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;

use harness::{TestFolder, convoy, eventually};

use crate::leaders::EndlessJob;

/// The workspace root, under which `cargo xtask test` installs tools.
pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

pub(crate) fn assert_passes(command: &mut Command) {
    let output = command.output().unwrap();
    let (stdout, stderr) = (output.stdout, output.stderr);
    assert!(
        output.status.success(),
        "{}\n{}",
        String::from_utf8_lossy(&stdout),
        String::from_utf8_lossy(&stderr)
    );
}

pub(crate) fn browser_test(file: &str) -> Command {
    let mut test = Command::new("node");
    test.args(["--test", file])
        .current_dir(root().join("tests/browser"));
    test
}

#[test]
#[ignore = "half a minute, and the dashboard has tests of its own"]
fn long_dashboard_follows_a_job_also_when_the_leader_is_killed() {
    let mut endless_job = EndlessJob::start();
    let coordinators = &mut endless_job.cluster.coordinators;
    let ids = coordinators.ids();
    let leader = endless_job.cluster.leader();
    let follower = ids.iter().find(|id| **id != leader).unwrap();
    let coordinators = &mut endless_job.cluster.coordinators;
    let kill = format!("kill -9 {}", coordinators.pid(leader));
    let mut test = browser_test("coordinator.js");
    test.env("CONVOY_DASHBOARD_URL", coordinators.endpoint(*follower))
        .env("CONVOY_DASHBOARD_JOB", endless_job.job.as_str())
        .env("CONVOY_DASHBOARD_DISTURB", kill);
    assert_passes(&mut test);
}

fn get(endpoint: &str, path: &str) -> String {
    let address = endpoint.strip_prefix("http://").unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response.split_once("\r\n\r\n").unwrap().1.to_owned()
}

/// Removes the `wait` parameter from the OpenAPI document: each request using it would block for 20
/// seconds.
fn without_wait_parameter(openapi: &str) -> String {
    let mut api: serde_json::Value = serde_json::from_str(openapi).unwrap();
    let parameters = &mut api["paths"]["/v1/jobs/{job}"]["get"]["parameters"];
    let parameters = parameters.as_array_mut().unwrap();
    let before = parameters.len();
    parameters.retain(|parameter| parameter["name"] != "wait");
    assert_eq!(parameters.len(), before - 1);
    api.to_string()
}

/// Runs Schemathesis with random requests for each route, plus its coverage cases.
#[test]
#[ignore = "a minute and more"]
fn long_responses_to_many_random_requests_conform_to_openapi() {
    let endless_job = EndlessJob::start();
    let endpoint = endless_job.cluster.coordinators.endpoint(1);
    // Schemathesis leaves a cache in its working directory.
    let folder = TestFolder::new();
    let openapi = without_wait_parameter(&get(&endpoint, "/openapi.json"));
    fs::write(folder.path().join("openapi.json"), openapi).unwrap();
    let mut schemathesis = Command::new("python3");
    schemathesis
        .current_dir(folder.path())
        .args(["-m", "schemathesis.cli", "run", "openapi.json", "--url", &endpoint])
        // This route streams forever.
        .args(["--exclude-path", "/v1/jobs/{job}/live"])
        .args(["--phases", "examples,coverage,fuzzing"])
        .args(["--checks", "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"])
        .args(["--max-examples", "100", "--seed", "7", "--no-color"])
        .env("PYTHONPATH", root().join(".tools/schemathesis"));
    assert_passes(&mut schemathesis);
}

/// The text of the Grafana dashboard and the alert rules.
fn prometheus_queries() -> String {
    let files = ["convoy.json", "alerts.yml"].map(|name| root().join("deploy/grafana").join(name));
    files.map(|file| fs::read_to_string(file).unwrap()).concat()
}

/// The Convoy metric names that occur in `text`.
fn metric_names(text: &str) -> BTreeSet<&str> {
    let words = text.split(|ch: char| !ch.is_ascii_lowercase() && ch != '_');
    words.filter(|word| word.starts_with("convoy_")).collect()
}

/// `rate` and `increase` would mistake a falling gauge for a counter reset and show a spike.
#[test]
fn grafana_and_alerts_apply_rate_and_increase_only_to_counters() {
    let queries = prometheus_queries();
    for function in ["rate(", "increase("] {
        for argument in queries.split(function).skip(1) {
            let argument = &argument[argument.find("convoy_").unwrap()..];
            let is_end = |ch: char| !ch.is_ascii_lowercase() && ch != '_';
            let name = argument.split(is_end).next().unwrap();
            assert!(name.ends_with("_total"), "{function} of {name}");
        }
    }
}

#[test]
fn grafana_and_alerts_query_only_existing_metrics() {
    let endless_job = EndlessJob::start();
    let leader = endless_job.cluster.leader();
    let endpoint = endless_job.cluster.coordinators.endpoint(leader);
    let queries = prometheus_queries();
    let queried_metrics = metric_names(&queries);
    assert!(queried_metrics.len() > 10, "{queried_metrics:?}");
    // Some metrics appear only after the first steps.
    eventually("all figures that are asked for", || {
        let metrics = get(&endpoint, "/metrics");
        queried_metrics.is_subset(&metric_names(&metrics))
    });
}

#[test]
fn lost_time_survives_a_change_of_leader_and_the_end_of_the_job() {
    let mut endless_job = EndlessJob::start();
    let (job, endpoints) = (
        endless_job.job.to_string(),
        endless_job.cluster.coordinators.endpoints(),
    );
    let run = |arguments: &str| {
        let mut command = convoy();
        command.args(arguments.split(' '));
        let output = command
            .args(["--coordinators", &endpoints])
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    let whole_job = || {
        let described = run(&format!("describe {job} -o json"));
        let described: convoy_status::Job = serde_json::from_str(&described).unwrap();
        described.time.unwrap().whole_job
    };
    // Only committed time is in the usage history.
    eventually("a committed report", || {
        run("usage --by cause -o csv").contains("\nstartup,")
    });
    let before = whole_job();
    let leader = endless_job.cluster.leader();
    endless_job.cluster.coordinators.kill(&[leader]);
    let leader = endless_job.cluster.leader();
    eventually("further productive time", || {
        whole_job().productive_seconds > before.productive_seconds
    });
    let startup_seconds = before.lost_seconds["startup"];
    let metrics = get(
        &endless_job.cluster.coordinators.endpoint(leader),
        "/metrics",
    );
    let labels = format!(r#"job="{job}",period="whole_job",cause="startup""#);
    let metric = format!("convoy_job_lost_seconds{{{labels}}} {startup_seconds}");
    assert!(metrics.contains(&metric), "{metric} is not in:\n{metrics}");

    run(&format!("cancel {job}"));
    let ended = whole_job();
    assert!(ended.seconds > before.seconds, "{ended:?}");
    assert_eq!(ended, whole_job());
    let (described, usage) = (run(&format!("describe {job}")), run("usage --by job"));
    assert!(described.contains("largest loss"), "{described}");
    assert!(usage.contains("were lost"), "{usage}");
    println!("{described}{usage}{}", run("usage --by cause"));
}
