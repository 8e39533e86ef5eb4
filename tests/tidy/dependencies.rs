//! Checks the workspace's dependency graph. Dependencies point one way: from binaries to libraries
//! to leaf crates.

mod allowed;

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::process::Command;

use serde_json::Value;

use self::allowed::ALLOWED;
use crate::tree::{self, Finding};

/// Crates without clock, randomness, I/O and runtime: time and ids come in as data.
pub(crate) const PURE: [&str; 3] = ["convoy-common", "convoy-membership", "convoy-state-machine"];
/// Crates that a pure crate must not depend on, even transitively.
const FORBIDDEN_IN_PURE: [&str; 9] = [
    "convoy-proto",
    "getrandom",
    "mio",
    "prost",
    "rustix",
    "tch",
    "tokio",
    "tonic",
    "torch-sys",
];

/// Crates that the tests of any crate may use.
const TEST_SUPPORT: [&str; 2] = ["convoy-gpu-stand-in", "convoy-skip"];

/// The crates that link libtorch; everything else builds without it.
const WITH_LIBTORCH: [&str; 4] = [
    "convoy-graph",
    "convoy-torch",
    "convoy-graph-training",
    "convoy-worker",
];

/// Pairs of crates that must not depend on each other, even transitively.
const INDEPENDENT_PAIRS: [(&str, &str); 5] = [
    ("convoy-graph-training", "convoy-collective"),
    ("convoy-coordinator", "convoy-client"),
    ("convoy-coordinator", "convoy-worker"),
    ("convoy-coordinator", "convoy-membership"),
    ("convoy-agent", "convoy-torch"),
];

/// One crate in the graph.
#[derive(Default)]
struct Node {
    name: String,
    is_member: bool,
    /// Built and tested by a plain `cargo test`.
    is_default: bool,
    /// Package ids of the normal and build dependencies.
    dependencies: BTreeSet<String>,
    dev_dependencies: BTreeSet<String>,
}

/// All workspace and third-party crates, by package id.
#[derive(Default)]
pub(crate) struct Graph {
    nodes: BTreeMap<String, Node>,
}

impl Graph {
    /// Loads the graph from `cargo metadata` for the platform that we build on.
    pub(crate) fn from_workspace() -> Self {
        let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let output = Command::new(cargo)
            .args(["metadata", "--locked", "--format-version", "1"])
            .args(["--filter-platform", "x86_64-unknown-linux-gnu"])
            .current_dir(tree::root())
            .output()
            .expect("cargo can be started");
        assert!(
            output.status.success(),
            "{}",
            String::from_utf8_lossy(&output.stderr)
        );
        Self::from_metadata(
            &serde_json::from_slice(&output.stdout).expect("cargo metadata prints JSON"),
        )
    }

    fn from_metadata(metadata: &Value) -> Self {
        let mut graph = Self::default();
        for package in array(&metadata["packages"]) {
            let node = graph.nodes.entry(text(&package["id"])).or_default();
            node.name = text(&package["name"]);
        }
        for id in array(&metadata["workspace_members"]) {
            graph.nodes.entry(text(id)).or_default().is_member = true;
        }
        for id in array(&metadata["workspace_default_members"]) {
            graph.nodes.entry(text(id)).or_default().is_default = true;
        }
        for resolved in array(&metadata["resolve"]["nodes"]) {
            let node = graph.nodes.entry(text(&resolved["id"])).or_default();
            for dependency in array(&resolved["deps"]) {
                let id = text(&dependency["pkg"]);
                let is_dev = |kind: &Value| kind["kind"] == "dev";
                if array(&dependency["dep_kinds"]).iter().all(is_dev) {
                    node.dev_dependencies.insert(id);
                } else {
                    node.dependencies.insert(id);
                }
            }
        }
        graph
    }

    fn members(&self) -> impl Iterator<Item = (&String, &Node)> {
        self.nodes.iter().filter(|(_, node)| node.is_member)
    }

    /// Names of all direct and indirect dependencies of `id`, excluding dev-dependencies.
    fn transitive_dependencies(&self, id: &str) -> BTreeSet<&str> {
        let mut names = BTreeSet::new();
        let mut seen = BTreeSet::new();
        let mut stack = vec![id];
        while let Some(id) = stack.pop() {
            let Some(node) = self.nodes.get(id) else {
                continue;
            };
            for next in node
                .dependencies
                .iter()
                .filter(|next| seen.insert(next.as_str()))
            {
                names.insert(
                    self.nodes
                        .get(next)
                        .map_or(next.as_str(), |dependency| dependency.name.as_str()),
                );
                stack.push(next);
            }
        }
        names
    }
}

fn array(value: &Value) -> &[Value] {
    value.as_array().map_or(&[], Vec::as_slice)
}

fn text(value: &Value) -> String {
    value.as_str().unwrap_or_default().to_owned()
}

/// Finds workspace crates and dependencies, including dev-dependencies, that are not in
/// [`ALLOWED`].
pub(crate) fn check_allowed(graph: &Graph) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (_, node) in graph.members() {
        let Some((_, allowed)) = ALLOWED.iter().find(|(name, _)| *name == node.name) else {
            let message = "is not on the list in tests/tidy/dependencies/allowed.rs: say there what it may know";
            findings.push(Finding::new(&node.name, 0, message));
            continue;
        };
        for id in node.dependencies.union(&node.dev_dependencies) {
            // A crate may depend on itself to enable test-only features.
            let is_other_member =
                |dependency: &&Node| dependency.is_member && dependency.name != node.name;
            let Some(dependency) = graph.nodes.get(id).filter(is_other_member) else {
                continue;
            };
            let only_for_tests =
                TEST_SUPPORT.contains(&dependency.name.as_str()) && !node.dependencies.contains(id);
            if !allowed.contains(&dependency.name.as_str()) && !only_for_tests {
                let message = format!(
                    "may not know {} (tests/tidy/dependencies/allowed.rs)",
                    dependency.name
                );
                findings.push(Finding::new(&node.name, 0, message));
            }
        }
    }
    findings
}

/// Finds violations of [`INDEPENDENT_PAIRS`].
pub(crate) fn check_independence(graph: &Graph) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (from, to) in INDEPENDENT_PAIRS
        .into_iter()
        .flat_map(|(from, to)| [(from, to), (to, from)])
    {
        for (id, _) in graph.members().filter(|(_, node)| node.name == from) {
            if graph.transitive_dependencies(id).contains(to) {
                findings.push(Finding::new(
                    from,
                    0,
                    format!("reaches {to}, and the two stay apart"),
                ));
            }
        }
    }
    findings
}

/// Finds pure crates that depend on a runtime, the network, randomness or libtorch.
pub(crate) fn check_purity(graph: &Graph) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (id, node) in graph
        .members()
        .filter(|(_, node)| PURE.contains(&node.name.as_str()))
    {
        for name in graph
            .transitive_dependencies(id)
            .into_iter()
            .filter(|name| FORBIDDEN_IN_PURE.contains(name))
        {
            findings.push(Finding::new(
                &node.name,
                0,
                format!("is pure, but reaches {name}"),
            ));
        }
    }
    findings
}

/// Finds crates that link libtorch without permission, or that link it and are built by a plain
/// `cargo test`.
pub(crate) fn check_libtorch(graph: &Graph) -> Vec<Finding> {
    let mut findings = Vec::new();
    for (id, node) in graph
        .members()
        .filter(|(id, _)| graph.transitive_dependencies(id).contains("torch-sys"))
    {
        if !WITH_LIBTORCH.contains(&node.name.as_str()) {
            let message = format!(
                "links libtorch, which only {} may",
                WITH_LIBTORCH.join(", ")
            );
            findings.push(Finding::new(&node.name, 0, message));
        }
        if node.is_default {
            let message = format!("{id} links libtorch, so it cannot be a default member");
            findings.push(Finding::new(&node.name, 0, message));
        }
    }
    findings
}

#[cfg(test)]
mod tests;
