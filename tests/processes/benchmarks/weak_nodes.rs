//! `convoy bench nodes` on a cluster. Whatever the nodes' speeds, the verdicts must follow from
//! them.

use std::fs;

use harness::{Run, Site, TestFolder, convoy};
use serde_json::Value;

const NODES: [&str; 3] = ["a", "b", "c"];

fn accepting_nodes(site: &Site) -> Vec<&'static str> {
    let nodes = NODES.into_iter();
    nodes
        .filter(|node| site.node_state(node) == "alive")
        .collect()
}

#[test]
fn without_a_margin_the_slowest_of_three_nodes_is_drained_and_the_median_is_the_baseline() {
    let site = Site::start(&NODES);
    let line =
        "bench nodes --rounds 1 --margin 0 --drain --save-baseline base.toml --json out.json";
    let error = site.convoy(line).unwrap_err();
    let report = fs::read(site.laptop().join("out.json")).expect(&error);
    let report: Value = serde_json::from_slice(&report).unwrap();
    let gflops = |node: &Value| node["gflops"].as_f64().unwrap();
    let mut nodes = report["nodes"].as_array().unwrap().clone();
    nodes.sort_by(|a, b| gflops(a).total_cmp(&gflops(b)));
    let slowest = nodes[0]["node"].as_str().unwrap();
    assert!(
        error.contains(&format!("1 weak node: {slowest}")),
        "{error}"
    );
    let others = Vec::from_iter(NODES.into_iter().filter(|node| *node != slowest));
    assert_eq!(accepting_nodes(&site), others);
    let baseline = fs::read_to_string(site.laptop().join("base.toml")).unwrap();
    let median = format!("gflops = {:?}\n", gflops(&nodes[1]));
    assert_eq!(baseline, format!("{median}hardware = \"CPU\"\n"));
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_wrong_baseline_drains_no_node() {
    let site = Site::start(&NODES);
    for (baseline, reason) in [
        (
            "hardware = 'CPU'\ngflops = 1e9",
            "no healthy one would remain",
        ),
        ("hardware = 'H100'\ngflops = 1.0", "is for \"H100\""),
        ("hardware = 'CPU'\ngflops = -1.0", "gflops"),
    ] {
        fs::write(site.laptop().join("base.toml"), baseline).unwrap();
        let line = "bench nodes --rounds 1 --baseline base.toml --drain --max-drained 3";
        let error = site.convoy(line).unwrap_err();
        assert!(error.contains(reason), "{error}");
        assert_eq!(accepting_nodes(&site), NODES);
    }
}

/// The margin is far from both speeds, so that no load on this machine decides.
#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_self_test_finds_the_throttled_one_of_four_nodes() {
    let folder = TestFolder::new();
    let mut command = convoy();
    command.args("bench nodes --self-test 90 --margin 50 --rounds 5".split(' '));
    let outcome = Run::start(command, folder.path()).wait_long();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    assert!(outcome.text.contains("and no other"), "{}", outcome.text);
}
