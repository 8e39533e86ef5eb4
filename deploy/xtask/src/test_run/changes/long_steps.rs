//! The slow steps that a changed file affects, except for the process tests, which have areas.

use clap::ValueEnum;

use super::{PYTHON_TESTS_FOLDER, Table, is_unit_test, look_up};
use crate::test_run::long::LongStep::{
    self, Accuracy, Advisories, Dist, Fuzz, Kubernetes, Publishing, Python, Quickstart, Simulation,
    Slurm, UnitTests, Upgrade, Versions,
};

#[rustfmt::skip]
pub(super) const TABLE: &Table<LongStep> = &[
    (".ci/", &[]),
    (".github/", &[Publishing]),
    (".gitignore", &[]),
    ("README.md", &[]),
    ("cli/bench/", &[Simulation]),
    ("cli/datasets/", &[UnitTests, Fuzz]),
    ("cli/launch/", &[Upgrade, Slurm, Kubernetes, Quickstart]),
    ("cli/src/commands/demo", &[Quickstart]),
    ("cli/src/commands/host", &[Upgrade, Kubernetes, Dist]),
    ("cli/src/commands/kubernetes", &[Kubernetes]),
    ("cli/src/commands/setup", &[Dist]),
    ("cli/", &[Upgrade, Slurm, Kubernetes]),
    ("clippy.toml", &[]),
    ("common/access/", &[Upgrade, Slurm, Kubernetes, Fuzz]),
    ("common/process/", &[Upgrade, Slurm, Kubernetes, Dist]),
    ("common/setup/", &[Upgrade, Slurm, Kubernetes, Quickstart, Dist]),
    ("common/", &[UnitTests, Simulation, Upgrade, Fuzz]),
    ("coordinator/dashboard/", &[]),
    ("coordinator/", &[UnitTests, Simulation, Upgrade, Fuzz]),
    ("deny.toml", &[Advisories]),
    ("deploy/Containerfile", &[Kubernetes, Dist]),
    ("deploy/benchmarks/", &[]),
    ("deploy/debian/", &[Dist]),
    ("deploy/examples/fashion-mnist", &[Accuracy, Upgrade, Quickstart]),
    ("deploy/examples/python/", &[Versions, Upgrade, Slurm, Dist]),
    ("deploy/examples/", &[Upgrade, Slurm, Dist]),
    ("deploy/gpu/", &[]),
    ("deploy/grafana/", &[]),
    ("deploy/helm/", &[Kubernetes]),
    ("deploy/kubernetes/", &[Kubernetes]),
    ("deploy/python/", &[Dist]),
    ("deploy/site/", &[Publishing]),
    ("deploy/slurm/", &[Slurm]),
    ("deploy/upgrade.py", &[Upgrade]),
    ("deploy/xtask/compile-packages.sh", &[Dist]),
    ("deploy/xtask/quickstart.toml", &[Quickstart]),
    ("deploy/xtask/shortcuts.toml", &[Quickstart]),
    ("deploy/xtask/src/dist", &[Kubernetes, Dist]),
    ("deploy/xtask/src/fuzz", &[Fuzz]),
    ("deploy/xtask/src/git", &[]),
    ("deploy/xtask/src/gpu_bundle", &[]),
    ("deploy/xtask/src/launchers", &[Slurm, Kubernetes, Dist]),
    ("deploy/xtask/src/lint", &[Advisories]),
    ("deploy/xtask/src/publishing", &[Publishing]),
    ("deploy/xtask/src/quickstart", &[Quickstart, Dist]),
    ("deploy/xtask/src/scripts", &[]),
    ("deploy/xtask/src/steps", &[]),
    ("deploy/xtask/src/test_run/versions", &[Versions]),
    ("deploy/xtask/src/test_run", &[]),
    ("deploy/xtask/src/timed_tests", &[]),
    ("docs/how-to/back-up-and-recover.md", &[Publishing, Kubernetes]),
    ("docs/how-to/install.md", &[Publishing, Dist]),
    ("docs/how-to/run-on-kubernetes.md", &[Publishing, Kubernetes]),
    ("docs/how-to/run-on-slurm.md", &[Publishing, Slurm]),
    ("docs/", &[Publishing]),
    ("proto/", &[Simulation, Upgrade, Fuzz]),
    ("pyproject.toml", &[Dist]),
    ("tests/browser/", &[]),
    ("tests/compat/", &[Upgrade]),
    ("tests/fuzz/", &[Fuzz]),
    ("tests/gpu-stand-in/", &[Slurm, Kubernetes]),
    ("tests/harness/", &[Simulation, Accuracy, Upgrade, Slurm, Dist]),
    ("tests/launchers/", &[Slurm, Kubernetes, Dist]),
    ("tests/lint/", &[]),
    ("tests/packages/", &[Dist]),
    ("tests/processes/examples.rs", &[Accuracy]),
    ("tests/processes/python/", &[Python]),
    ("tests/processes/versions.rs", &[Versions]),
    ("tests/simulation/", &[Simulation]),
    ("tests/tidy/", &[]),
    ("tests/", &[]),
    ("worker/agent/", &[Upgrade, Slurm, Kubernetes]),
    ("worker/checkpoint/", &[Simulation, Upgrade, Fuzz]),
    ("worker/membership/", &[Simulation, Upgrade, Fuzz]),
    ("worker/python/", &[Python, Versions, Upgrade, Slurm, Dist]),
    ("worker/session/", &[Simulation, Upgrade, Fuzz]),
    ("worker/torch/", &[UnitTests, Accuracy, Upgrade, Dist]),
    ("worker/", &[UnitTests, Accuracy, Upgrade, Fuzz]),
];

pub(super) fn affected_by(path: &str) -> Vec<LongStep> {
    if path.starts_with(PYTHON_TESTS_FOLDER) {
        return vec![Python, Versions];
    }
    let mut steps = look_up(TABLE, path)
        .unwrap_or(LongStep::value_variants())
        .to_vec();
    if is_unit_test(path) {
        steps.retain(|step| *step == UnitTests);
    }
    steps
}
