//! The status API and the dashboard of a job that trains, as others' tools see them.

use std::collections::BTreeSet;
use std::env;
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::Command;

use harness::eventually;

use crate::leaders::Training;

/// The root of the tree, where `cargo xtask test` puts tools.
pub(crate) fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap()
}

pub(crate) fn assert_passes(command: &mut Command) {
    let output = command.output().unwrap();
    let (told, complaints) = (output.stdout, output.stderr);
    assert!(
        output.status.success(),
        "{}\n{}",
        String::from_utf8_lossy(&told),
        String::from_utf8_lossy(&complaints)
    );
}

pub(crate) fn browser_test(file: &str) -> Command {
    let node = env::var_os("CONVOY_NODE").map_or_else(|| PathBuf::from("node"), PathBuf::from);
    let mut test = Command::new(node);
    test.args(["--test", file])
        .current_dir(root().join("tests/browser"));
    test
}

#[test]
#[ignore = "half a minute, and the dashboard has tests of its own"]
fn long_dashboard_follows_a_job_also_when_the_leader_is_killed() {
    let mut training = Training::start();
    let coordinators = &mut training.cluster.coordinators;
    let ids = coordinators.ids();
    let leader = training.cluster.leader();
    let follower = ids.iter().find(|id| **id != leader).unwrap();
    let coordinators = &mut training.cluster.coordinators;
    let kill = format!("kill -9 {}", coordinators.pid(leader));
    let mut test = browser_test("coordinator.js");
    test.env("CONVOY_DASHBOARD_URL", coordinators.endpoint(*follower))
        .env("CONVOY_DASHBOARD_JOB", training.job.as_str())
        .env("CONVOY_DASHBOARD_DISTURB", kill);
    assert_passes(&mut test);
}

fn get(endpoint: &str, path: &str) -> String {
    let address = endpoint.strip_prefix("http://").unwrap();
    let mut stream = TcpStream::connect(address).unwrap();
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).unwrap();
    answer.split_once("\r\n\r\n").unwrap().1.to_owned()
}

/// The description of the API without the way to wait for the end of a job: each of many requests would take its 20 seconds.
fn without_waiting(description: &str) -> String {
    let mut api: serde_json::Value = serde_json::from_str(description).unwrap();
    let parameters = &mut api["paths"]["/v1/jobs/{job}"]["get"]["parameters"];
    let parameters = parameters.as_array_mut().unwrap();
    let before = parameters.len();
    parameters.retain(|parameter| parameter["name"] != "wait");
    assert_eq!(parameters.len(), before - 1);
    api.to_string()
}

#[test]
fn every_answer_of_the_status_api_is_as_its_description_says() {
    check_against_description("5");
}

#[test]
#[ignore = "a minute and more"]
fn long_answers_to_many_random_requests_are_as_the_description_says() {
    check_against_description("100");
}

/// With so many random requests for each route, beside those that cover its description.
fn check_against_description(examples: &str) {
    let training = Training::start();
    let endpoint = training.cluster.coordinators.endpoint(1);
    // It leaves a cache where it runs.
    let folder = tempfile::tempdir().unwrap();
    let description = without_waiting(&get(&endpoint, "/openapi.json"));
    fs::write(folder.path().join("openapi.json"), description).unwrap();
    let mut schemathesis = Command::new("python3");
    schemathesis
        .current_dir(folder.path())
        .args(["-m", "schemathesis.cli", "run", "openapi.json", "--url", &endpoint])
        // A stream does not end.
        .args(["--exclude-path", "/v1/jobs/{job}/live"])
        .args(["--phases", "examples,coverage,fuzzing"])
        .args(["--checks", "not_a_server_error,status_code_conformance,content_type_conformance,response_schema_conformance"])
        .args(["--max-examples", examples, "--seed", "7", "--no-color"])
        .env("PYTHONPATH", root().join(".tools/schemathesis"));
    assert_passes(&mut schemathesis);
}

/// Whatever asks Prometheus for figures.
fn questions() -> String {
    let files = ["convoy.json", "alerts.yml"].map(|name| root().join("deploy/grafana").join(name));
    files.map(|file| fs::read_to_string(file).unwrap()).concat()
}

/// The names of figures that stand in a text.
fn figures(text: &str) -> BTreeSet<&str> {
    let words = text.split(|letter: char| !letter.is_ascii_lowercase() && letter != '_');
    words.filter(|word| word.starts_with("convoy_")).collect()
}

/// Where a gauge falls, they see a counter that begins anew at 0, and a jump.
#[test]
fn grafana_and_alerts_ask_for_the_increase_of_counters_alone() {
    let questions = questions();
    for function in ["rate(", "increase("] {
        for asked in questions.split(function).skip(1) {
            let asked = &asked[asked.find("convoy_").unwrap()..];
            let is_end = |letter: char| !letter.is_ascii_lowercase() && letter != '_';
            let name = asked.split(is_end).next().unwrap();
            assert!(name.ends_with("_total"), "{function} of {name}");
        }
    }
}

#[test]
fn grafana_and_alerts_ask_only_for_figures_that_there_are() {
    let training = Training::start();
    let leader = training.cluster.leader();
    let endpoint = training.cluster.coordinators.endpoint(leader);
    let questions = questions();
    let asked = figures(&questions);
    assert!(asked.len() > 10, "{asked:?}");
    // Some come with the first steps.
    eventually("all figures that are asked for", || {
        let told = get(&endpoint, "/metrics");
        asked.is_subset(&figures(&told))
    });
}
