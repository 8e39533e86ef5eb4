//! Tests each dependency rule on a synthetic workspace that violates it.

use super::*;

/// Builds a graph from lines of the form `crate: dependency dependency`. The prefix `#` marks a
/// third-party crate, and `?` a dev-dependency.
fn graph(lines: &[&str]) -> Graph {
    let mut graph = Graph::default();
    for line in lines {
        let (name, dependencies) = line.split_once(':').unwrap();
        let node = graph.nodes.entry(package_id(name)).or_default();
        for dependency in dependencies.split_whitespace() {
            let set = if dependency.starts_with('?') {
                &mut node.dev_dependencies
            } else {
                &mut node.dependencies
            };
            set.insert(package_id(dependency));
        }
        let all = dependencies.split_whitespace().chain([name]);
        for word in all {
            let node = graph.nodes.entry(package_id(word)).or_default();
            node.name = package_id(word);
            node.is_member = !word.starts_with('#');
        }
    }
    graph
}

fn package_id(word: &str) -> String {
    word.trim_start_matches(['#', '?']).to_owned()
}

fn check(findings: &[Finding], expected: &[&str]) {
    let found: Vec<String> = findings.iter().map(ToString::to_string).collect();
    assert_eq!(found.len(), expected.len(), "{found:?}");
    for (finding, part) in found.iter().zip(expected) {
        assert!(finding.contains(part), "{finding}");
    }
}

#[test]
fn disallowed_dependency_or_dev_dependency_is_found() {
    check(
        &check_allowed(&graph(&["convoy-agent: convoy-client #serde"])),
        &["convoy-client: may not know"; 0],
    );
    check(
        &check_allowed(&graph(&["convoy-proto: convoy-common"])),
        &["convoy-proto: may not know convoy-common"],
    );
    check(
        &check_allowed(&graph(&["convoy-data: ?convoy-proto"])),
        &["convoy-data: may not know convoy-proto"],
    );
}

#[test]
fn new_crate_must_be_put_on_the_list() {
    check(
        &check_allowed(&graph(&["convoy-dashboard: #axum"])),
        &["convoy-dashboard: is not on the list"],
    );
}

#[test]
fn transitive_dependency_between_independent_crates_is_found() {
    let coupled = graph(&[
        "convoy-graph-training: convoy-data",
        "convoy-data: convoy-collective",
    ]);
    check(
        &check_independence(&coupled),
        &["convoy-graph-training: reaches convoy-collective"],
    );
    check(
        &check_independence(&graph(&[
            "convoy-worker: convoy-graph-training convoy-collective",
        ])),
        &[],
    );
}

#[test]
fn transitive_runtime_dependency_of_a_pure_crate_is_found() {
    let impure = graph(&[
        "convoy-membership: #backoff",
        "#backoff: #tokio",
        "convoy-client: #tokio",
    ]);
    check(
        &check_purity(&impure),
        &["convoy-membership: is pure, but reaches tokio"],
    );
    check(
        &check_purity(&graph(&[
            "convoy-membership: ?#proptest",
            "#proptest: #getrandom",
        ])),
        &[],
    );
}

#[test]
fn libtorch_outside_worker_crates_or_in_a_default_member_is_found() {
    check(
        &check_libtorch(&graph(&[
            "convoy-worker: convoy-torch",
            "convoy-torch: #tch",
            "#tch: #torch-sys",
        ])),
        &[],
    );
    let mut leaking = graph(&[
        "convoy: convoy-torch",
        "convoy-torch: #tch",
        "#tch: #torch-sys",
    ]);
    leaking.nodes.get_mut("convoy").unwrap().is_default = true;
    check(
        &check_libtorch(&leaking),
        &["convoy: links libtorch", "cannot be a default member"],
    );
}

#[test]
fn metadata_of_cargo_is_read_with_kinds_and_members() {
    let metadata = serde_json::json!({
        "packages": [{"id": "a#1", "name": "a"}, {"id": "b#1", "name": "b"}, {"id": "c#1", "name": "c"}],
        "workspace_members": ["a#1"],
        "workspace_default_members": ["a#1"],
        "resolve": {"nodes": [{"id": "a#1", "deps": [
            {"pkg": "b#1", "dep_kinds": [{"kind": null}, {"kind": "dev"}]},
            {"pkg": "c#1", "dep_kinds": [{"kind": "dev"}]},
        ]}]},
    });
    let graph = Graph::from_metadata(&metadata);
    let node = &graph.nodes["a#1"];
    assert!(node.is_member && node.is_default);
    assert!(node.dependencies.contains("b#1") && node.dev_dependencies.contains("c#1"));
    assert_eq!(graph.transitive_dependencies("a#1"), BTreeSet::from(["b"]));
}
