//! Checks the workspace's dependency graph. Dependencies point one way: from binaries to libraries
//! to leaf crates.

use std::collections::{BTreeMap, BTreeSet};
use std::env;
use std::process::Command;

use serde_json::Value;

use crate::tree::{self, Finding};

/// Each workspace crate, with the workspace crates that it may depend on directly.
const ALLOWED: &[(&str, &[&str])] = &[
    ("convoy-common", &[]),
    ("convoy-proto", &[]),
    ("convoy-files", &[]),
    ("convoy-output", &[]),
    ("convoy-process", &[]),
    ("convoy-skip", &[]),
    ("convoy-telemetry", &[]),
    ("convoy-documents", &["convoy-common"]),
    (
        "convoy-hub",
        &[
            "convoy-common",
            "convoy-files",
            "convoy-inputs",
            "convoy-stores",
        ],
    ),
    ("convoy-stores", &["convoy-common"]),
    ("convoy-inputs", &["convoy-common", "convoy-files"]),
    ("convoy-wire", &["convoy-common", "convoy-proto"]),
    (
        "convoy-status",
        &["convoy-common", "convoy-proto", "convoy-wire"],
    ),
    // Only its tests use `convoy-proto`.
    (
        "convoy-access",
        &["convoy-common", "convoy-files", "convoy-proto"],
    ),
    (
        "convoy-client",
        &[
            "convoy-access",
            "convoy-common",
            "convoy-inputs",
            "convoy-proto",
            "convoy-wire",
        ],
    ),
    ("convoy-state-machine", &["convoy-common"]),
    ("convoy-journal", &["convoy-files"]),
    (
        "convoy-consensus",
        &["convoy-common", "convoy-journal", "convoy-proto"],
    ),
    (
        "convoy-coordinator",
        &[
            "convoy-access",
            // Only for tests, which act as agents and workers (see `INDEPENDENT_PAIRS`).
            "convoy-client",
            "convoy-common",
            "convoy-consensus",
            "convoy-documents",
            "convoy-files",
            "convoy-journal",
            "convoy-output",
            "convoy-process",
            "convoy-proto",
            "convoy-state-machine",
            "convoy-status",
            "convoy-telemetry",
            "convoy-wire",
        ],
    ),
    ("convoy-membership", &["convoy-common"]),
    (
        "convoy-session",
        &[
            "convoy-checkpoint",
            "convoy-common",
            "convoy-membership",
            "convoy-proto",
            "convoy-wire",
        ],
    ),
    ("convoy-gpu-stand-in", &[]),
    ("convoy-collective", &["convoy-access", "convoy-common"]),
    (
        "convoy-data",
        &[
            "convoy-common",
            "convoy-files",
            "convoy-inputs",
            "convoy-jpeg",
            "convoy-stores",
        ],
    ),
    (
        "convoy-datasets",
        &[
            "convoy-common",
            "convoy-data",
            "convoy-files",
            "convoy-inputs",
        ],
    ),
    ("convoy-jpeg", &[]),
    ("convoy-checkpoint", &["convoy-common", "convoy-files"]),
    ("convoy-metrics", &["convoy-common"]),
    (
        "convoy-network",
        &["convoy-checkpoint", "convoy-common", "convoy-metrics"],
    ),
    ("convoy-tensorboard", &["convoy-files"]),
    (
        "convoy-cleanup",
        &[
            "convoy-checkpoint",
            "convoy-common",
            "convoy-files",
            "convoy-proto",
        ],
    ),
    ("convoy-torch", &["convoy-network"]),
    (
        "convoy-training",
        &[
            "convoy-checkpoint",
            "convoy-common",
            "convoy-data",
            "convoy-metrics",
            "convoy-network",
            "convoy-torch",
        ],
    ),
    (
        "convoy-agent",
        &[
            "convoy-access",
            // Chaos tests corrupt checkpoints.
            "convoy-checkpoint",
            "convoy-cleanup",
            "convoy-client",
            "convoy-common",
            "convoy-data",
            "convoy-documents",
            "convoy-files",
            "convoy-hub",
            "convoy-inputs",
            "convoy-network",
            "convoy-output",
            "convoy-process",
            "convoy-proto",
            "convoy-setup",
            "convoy-session",
            "convoy-telemetry",
            "convoy-wire",
        ],
    ),
    (
        "convoy-worker",
        &[
            "convoy-access",
            "convoy-checkpoint",
            "convoy-client",
            "convoy-collective",
            "convoy-common",
            "convoy-data",
            "convoy-files",
            "convoy-inputs",
            "convoy-membership",
            "convoy-metrics",
            "convoy-network",
            "convoy-output",
            "convoy-process",
            "convoy-proto",
            "convoy-session",
            "convoy-telemetry",
            "convoy-tensorboard",
            "convoy-torch",
            "convoy-training",
            "convoy-wire",
        ],
    ),
    (
        "convoy-cli",
        &[
            "convoy-access",
            "convoy-checkpoint",
            "convoy-client",
            "convoy-common",
            "convoy-data",
            "convoy-datasets",
            "convoy-documents",
            "convoy-files",
            "convoy-hub",
            "convoy-inputs",
            "convoy-network",
            "convoy-output",
            "convoy-process",
            "convoy-proto",
            "convoy-setup",
            "convoy-status",
            "convoy-wire",
        ],
    ),
    (
        "convoy-launch",
        &[
            "convoy-access",
            "convoy-checkpoint",
            "convoy-cleanup",
            "convoy-cli",
            "convoy-client",
            "convoy-common",
            "convoy-coordinator",
            "convoy-data",
            "convoy-files",
            "convoy-inputs",
            "convoy-output",
            "convoy-process",
            "convoy-proto",
            "convoy-setup",
            "convoy-telemetry",
        ],
    ),
    (
        "convoy-testbed",
        &[
            "convoy-access",
            "convoy-checkpoint",
            "convoy-cli",
            "convoy-client",
            "convoy-common",
            "convoy-data",
            "convoy-documents",
            "convoy-files",
            "convoy-output",
            "convoy-process",
            "convoy-proto",
            "convoy-status",
            "convoy-telemetry",
        ],
    ),
    (
        "convoy-bench",
        &[
            "convoy-access",
            "convoy-cli",
            "convoy-client",
            "convoy-common",
            "convoy-data",
            "convoy-datasets",
            "convoy-files",
            "convoy-network",
            "convoy-output",
            "convoy-process",
            "convoy-proto",
            "convoy-state-machine",
            "convoy-status",
            "convoy-testbed",
        ],
    ),
    (
        "convoy",
        &[
            "convoy-access",
            "convoy-checkpoint",
            "convoy-cleanup",
            "convoy-cli",
            "convoy-client",
            "convoy-common",
            "convoy-coordinator",
            "convoy-data",
            "convoy-datasets",
            "convoy-documents",
            "convoy-files",
            "convoy-inputs",
            "convoy-launch",
            "convoy-metrics",
            "convoy-network",
            "convoy-output",
            "convoy-process",
            "convoy-proto",
            "convoy-setup",
            "convoy-status",
            "convoy-stores",
            "convoy-testbed",
        ],
    ),
    ("convoy-setup", &["convoy-output"]),
    ("xtask", &["convoy-output", "convoy-setup", "convoy-skip"]),
    (
        "cluster-tests",
        &[
            "convoy-bench",
            "convoy-checkpoint",
            "convoy-client",
            "convoy-common",
            "convoy-consensus",
            // The simulation runs the production leader loop, session and membership code.
            "convoy-coordinator",
            "convoy-data",
            "convoy-files",
            "convoy-inputs",
            "convoy-journal",
            "convoy-membership",
            "convoy-network",
            "convoy-process",
            "convoy-proto",
            "convoy-session",
            "convoy-skip",
            "convoy-state-machine",
            "convoy-status",
            "convoy-tensorboard",
            "convoy-testbed",
            "convoy-wire",
        ],
    ),
    (
        "fuzz-targets",
        &[
            "convoy-access",
            "convoy-checkpoint",
            "convoy-collective",
            "convoy-common",
            "convoy-consensus",
            "convoy-coordinator",
            "convoy-data",
            "convoy-datasets",
            "convoy-inputs",
            "convoy-journal",
            "convoy-membership",
            "convoy-network",
            "convoy-output",
            "convoy-proto",
            "convoy-session",
            "convoy-state-machine",
            "convoy-stores",
            "convoy-wire",
        ],
    ),
];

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
const WITH_LIBTORCH: [&str; 3] = ["convoy-torch", "convoy-training", "convoy-worker"];

/// Pairs of crates that must not depend on each other, even transitively.
const INDEPENDENT_PAIRS: [(&str, &str); 5] = [
    ("convoy-training", "convoy-collective"),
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
            let message =
                "is not on the list in tests/tidy/dependencies.rs: say there what it may know";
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
                    "may not know {} (tests/tidy/dependencies.rs)",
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
