//! The suites and crates whose tests a changed file affects, besides the crate that contains it.

use self::Tests::{Crate, Whole};
use super::{PYTHON_TESTS_FOLDER, Table, is_unit_test, look_up};
use crate::test_run::selection::Scope;
use crate::test_run::suites::Suite::{self, Compat, Dashboard, Python, Simulation, UnitTests};

/// A [`Scope`] that can stand in a constant.
pub(super) enum Tests {
    Whole(Suite),
    Crate(&'static str),
}

/// The tests of the command line, which also check the commands in the manual.
const CLI: Tests = Crate("convoy");
const AGENT: Tests = Crate("convoy-agent");
const COORDINATOR: Tests = Crate("convoy-coordinator");
const FUZZ_TARGETS: Tests = Crate("fuzz-targets");
const RUNTIME: Tests = Crate("convoy-runtime");
const TRAINING: Tests = Crate("convoy-graph-training");
const WORKER: Tests = Crate("convoy-worker");

const EVERYTHING: &[Tests] = &[
    Whole(UnitTests),
    Whole(Python),
    Whole(Compat),
    Whole(Simulation),
    Whole(Dashboard),
];

#[rustfmt::skip]
pub(super) const TABLE: &Table<Tests> = &[
    (".ci/", &[]),
    (".github/", &[Crate("xtask")]),
    (".gitignore", &[]),
    ("README.md", &[CLI]),
    ("cli/bench/src/model_cluster", &[Whole(Simulation)]),
    ("cli/bench/", &[]),
    ("cli/datasets/", &[CLI, FUZZ_TARGETS]),
    ("cli/", &[CLI, Whole(Compat)]),
    ("common/access/", &[CLI, COORDINATOR, FUZZ_TARGETS]),
    ("common/toml-files/", &[CLI, FUZZ_TARGETS, Whole(Compat)]),
    ("common/inputs/", &[CLI, FUZZ_TARGETS, Whole(Compat)]),
    ("common/src/", &[CLI, Crate("convoy-state-machine"), FUZZ_TARGETS, Whole(Compat)]),
    ("common/status/", &[COORDINATOR, Whole(Compat)]),
    ("common/testdata/", &[Crate("convoy-network")]),
    ("common/wire/", &[COORDINATOR, FUZZ_TARGETS, Whole(Simulation)]),
    ("common/", &[CLI, FUZZ_TARGETS]),
    ("coordinator/dashboard/", &[Whole(Dashboard)]),
    ("coordinator/src/api/http", &[Whole(Compat)]),
    ("coordinator/src/traces", &[]),
    ("coordinator/src/webhooks", &[]),
    ("coordinator/", &[COORDINATOR, FUZZ_TARGETS, Whole(Compat), Whole(Simulation)]),
    ("deny.toml", &[]),
    ("deploy/examples/python/imagenet", &[CLI, Whole(Python)]),
    ("deploy/examples/", &[CLI, Crate("convoy-common"), FUZZ_TARGETS]),
    ("deploy/helm/", &[Crate("xtask")]),
    ("deploy/kubernetes/", &[Crate("xtask")]),
    ("deploy/python/", &[Whole(Compat)]),
    ("deploy/", &[]),
    ("docs/reference/compatibility.md", &[CLI, Whole(Python)]),
    ("docs/", &[CLI]),
    ("proto/", &[COORDINATOR, AGENT, Whole(Compat), Whole(Simulation)]),
    ("pyproject.toml", &[Crate("xtask"), Whole(Python)]),
    ("tests/Cargo.toml", &[Whole(Compat), Whole(Simulation)]),
    ("tests/browser/", &[Whole(Dashboard)]),
    ("tests/compat/", &[Whole(Compat)]),
    ("tests/gpu-stand-in/", &[Crate("convoy-torch"), Crate("convoy-kernels"), Crate("convoy-collective"), TRAINING, AGENT]),
    ("tests/gpu/main.rs", &[Crate("xtask")]),
    ("tests/harness/python", &[Whole(Python), Whole(Compat)]),
    ("tests/harness/", &[Whole(Compat), Whole(Simulation)]),
    ("tests/lint/", &[Crate("xtask")]),
    ("tests/processes/main.rs", &[Crate("xtask")]),
    ("tests/processes/python/", &[Whole(Python)]),
    ("tests/scenarios/", &[CLI, FUZZ_TARGETS]),
    ("tests/simulation/", &[Whole(Simulation)]),
    ("tests/skip/", &[Crate("xtask")]),
    ("tests/", &[]),
    ("worker/bucket/", &[Whole(Compat)]),
    ("worker/checkpoint/", &[FUZZ_TARGETS, Whole(Compat)]),
    ("worker/cleanup/", &[CLI, AGENT]),
    ("worker/collective/", &[WORKER, RUNTIME, FUZZ_TARGETS]),
    ("worker/data/", &[Crate("convoy-datasets"), CLI, FUZZ_TARGETS, Whole(Compat)]),
    ("worker/engine/", &[WORKER, RUNTIME]),
    ("worker/graph/", &[WORKER, RUNTIME]),
    ("worker/kernels/", &[Crate("convoy-torch"), TRAINING, Whole(Python)]),
    ("worker/membership/", &[RUNTIME, FUZZ_TARGETS, Whole(Simulation)]),
    ("worker/network/", &[TRAINING, FUZZ_TARGETS, Whole(Compat)]),
    ("worker/python/", &[Whole(Python), Whole(Compat)]),
    ("worker/replay/", &[FUZZ_TARGETS, Whole(Compat)]),
    ("worker/sandbox/", &[AGENT]),
    ("worker/session/", &[RUNTIME, FUZZ_TARGETS, Whole(Simulation)]),
    ("worker/step/", &[TRAINING, WORKER, RUNTIME]),
    ("worker/torch/", &[TRAINING, WORKER]),
    ("worker/graph-training/", &[WORKER, Whole(Compat)]),
    ("worker/", &[]),
];

pub(super) fn affected_by(path: &str) -> Vec<Scope> {
    if path.starts_with(PYTHON_TESTS_FOLDER) {
        return vec![Scope::Suite(Python)];
    }
    if is_unit_test(path) {
        return Vec::new();
    }
    let scope = |tests: &Tests| match tests {
        Whole(suite) => Scope::Suite(*suite),
        Crate(package) => Scope::Crate((*package).to_owned()),
    };
    let tests = look_up(TABLE, path).unwrap_or(EVERYTHING);
    tests.iter().map(scope).collect()
}
