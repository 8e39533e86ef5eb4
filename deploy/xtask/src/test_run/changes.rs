//! `cargo xtask test --long --since COMMIT`: finds the slow steps that a change affects.

use anyhow::{Context, Result};
use clap::ValueEnum;
use convoy_output::eprint_line;

use super::long::LongStep::{
    self, Accuracy, Advisories, Dist, Fuzz, Kubernetes, ProcessTests, Publishing, Quickstart,
    Simulation, Slurm, UnitTests, Upgrade,
};
use crate::workspace::Workspace;

/// The steps that a change affects, by path prefix. The first matching row wins. A path without a
/// row, such as `Cargo.toml`, affects all steps.
#[rustfmt::skip]
const TOUCHED_STEPS: &[(&str, &[LongStep])] = &[
    (".github/", &[Publishing]),
    ("cli/bench/", &[Simulation, ProcessTests]),
    ("cli/datasets/", &[UnitTests, ProcessTests, Fuzz]),
    ("cli/launch/", &[ProcessTests, Upgrade, Slurm, Kubernetes, Quickstart]),
    ("cli/src/commands/demo", &[Quickstart]),
    ("cli/src/commands/host", &[ProcessTests, Upgrade, Kubernetes, Dist]),
    ("cli/src/commands/kubernetes", &[Kubernetes]),
    ("cli/src/commands/setup", &[Dist]),
    ("cli/", &[ProcessTests, Upgrade, Slurm, Kubernetes]),
    ("common/access/", &[ProcessTests, Upgrade, Slurm, Kubernetes, Fuzz]),
    ("common/process/", &[ProcessTests, Upgrade, Slurm, Kubernetes, Dist]),
    ("common/setup/", &[Upgrade, Slurm, Kubernetes, Quickstart, Dist]),
    ("common/", &[UnitTests, Simulation, ProcessTests, Upgrade, Fuzz]),
    ("coordinator/dashboard/", &[ProcessTests]),
    ("coordinator/", &[UnitTests, Simulation, ProcessTests, Upgrade, Fuzz]),
    ("deny.toml", &[Advisories]),
    ("deploy/benchmarks/", &[ProcessTests]),
    ("deploy/debian/", &[Dist]),
    ("deploy/examples/fashion-mnist", &[Accuracy, Upgrade, Quickstart]),
    ("deploy/examples/", &[ProcessTests, Upgrade, Slurm, Dist]),
    ("deploy/helm/", &[Kubernetes]),
    ("deploy/kubernetes/", &[Kubernetes]),
    ("deploy/python/", &[ProcessTests, Dist]),
    ("deploy/site/", &[Publishing]),
    ("deploy/slurm/", &[Slurm]),
    ("deploy/xtask/compile-packages.sh", &[Dist]),
    ("deploy/xtask/quickstart.toml", &[Quickstart]),
    ("deploy/xtask/recompress_wheel.py", &[Dist]),
    ("deploy/xtask/src/dist", &[Kubernetes, Dist]),
    ("docs/how-to/back-up-and-recover.md", &[Publishing, Kubernetes]),
    ("docs/how-to/install.md", &[Publishing, Dist]),
    ("docs/how-to/run-on-kubernetes.md", &[Publishing, Kubernetes]),
    ("docs/how-to/run-on-slurm.md", &[Publishing, Slurm]),
    ("docs/tutorial/", &[Publishing, ProcessTests]),
    ("docs/", &[Publishing]),
    ("proto/", &[Simulation, ProcessTests, Upgrade, Fuzz]),
    ("pyproject.toml", &[Dist]),
    ("tests/browser/", &[ProcessTests]),
    ("tests/compat/", &[Upgrade]),
    ("tests/fuzz/", &[Fuzz]),
    ("tests/gpu-stand-in/", &[ProcessTests, Slurm, Kubernetes]),
    ("tests/harness/", &[Simulation, ProcessTests, Accuracy, Upgrade, Slurm, Dist]),
    ("tests/launchers/", &[Slurm, Kubernetes, Dist]),
    ("tests/lint/", &[]),
    ("tests/packages/", &[Dist]),
    ("tests/processes/examples.rs", &[Accuracy]),
    ("tests/simulation/", &[Simulation]),
    ("tests/tidy/", &[]),
    ("tests/", &[ProcessTests, Upgrade]),
    ("worker/agent/", &[ProcessTests, Upgrade, Slurm, Kubernetes]),
    ("worker/checkpoint/", &[Simulation, ProcessTests, Upgrade, Fuzz]),
    ("worker/membership/", &[Simulation, ProcessTests, Upgrade, Fuzz]),
    ("worker/python/", &[ProcessTests, Upgrade, Slurm, Dist]),
    ("worker/session/", &[Simulation, ProcessTests, Upgrade, Fuzz]),
    ("worker/torch/", &[UnitTests, ProcessTests, Accuracy, Upgrade, Dist]),
    ("worker/", &[UnitTests, ProcessTests, Accuracy, Upgrade, Fuzz]),
];

/// Returns the `candidates` that the changes since `commit` affect, and prints why each is chosen.
pub(super) fn touched_steps(
    workspace: &Workspace,
    commit: &str,
    candidates: &[LongStep],
) -> Result<Vec<LongStep>> {
    let paths = changed_paths(workspace, commit).with_context(|| {
        format!("cannot list the changes since {commit:?} (--since needs a commit)")
    })?;
    let mut touched = Vec::new();
    for step in candidates {
        if let Some(path) = paths.iter().find(|path| steps_of(path).contains(step)) {
            eprint_line(format_args!("{} runs because {path} changed", step.name()));
            touched.push(*step);
        }
    }
    if touched.is_empty() {
        let names = Vec::from_iter(candidates.iter().map(|step| step.name()));
        eprint_line(format_args!(
            "nothing to run: the changes since {commit} affect none of these steps: {}",
            names.join(", ")
        ));
    }
    Ok(touched)
}

/// The files that changed since `commit`, including uncommitted and untracked ones, and both paths
/// of a moved file.
fn changed_paths(workspace: &Workspace, commit: &str) -> Result<Vec<String>> {
    let diff = ["diff", "-z", "--name-only", "--no-renames"];
    let diff = [&diff[..], &["--end-of-options", commit, "--"]].concat();
    let mut paths = workspace.git_paths(&diff)?;
    paths.extend(workspace.git_paths(&["ls-files", "-z", "--others", "--exclude-standard"])?);
    Ok(paths)
}

fn steps_of(path: &str) -> &'static [LongStep] {
    // Tests execute the commands in some pages of the manual and of the examples.
    let may_be_executed = path.starts_with("docs/") || path.starts_with("deploy/examples/");
    if path.ends_with(".md") && !may_be_executed {
        return &[];
    }
    let mut rows = TOUCHED_STEPS.iter();
    let row = rows.find(|(prefix, _)| path.starts_with(prefix));
    row.map_or(LongStep::value_variants(), |(_, steps)| steps)
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::process::Command;

    use convoy_setup::commands;

    use super::*;

    #[test]
    fn every_row_decides_about_some_file_of_the_tree() {
        let list = ["ls-files", "-z", "-co", "--exclude-standard"];
        let paths = Workspace::locate().unwrap().git_paths(&list).unwrap();
        let prefixes = || TOUCHED_STEPS.iter().map(|(prefix, _)| *prefix);
        let first_match = |path: &String| prefixes().find(|prefix| path.starts_with(prefix));
        let used = Vec::from_iter(paths.iter().filter_map(first_match));
        let unused = Vec::from_iter(prefixes().filter(|prefix| !used.contains(prefix)));
        assert!(unused.is_empty(), "{unused:?}");
    }

    #[test]
    fn committed_moved_and_untracked_files_choose_their_steps() {
        let tree = tempfile::tempdir().unwrap();
        let shell = |script: &str| {
            let mut shell = Command::new("sh");
            shell.args(["-ec", script]).current_dir(&tree);
            commands::capture(&mut shell, script).unwrap();
        };
        let commit = "git add . && git -c user.name=a -c user.email=a@example.com commit -qm a";
        let workspace = Workspace::at(tree.path().to_owned());
        let touched = |commit| touched_steps(&workspace, commit, LongStep::value_variants());
        shell("git init -q && mkdir -p deploy/slurm tests/fuzz && echo a > deploy/slurm/a");
        shell(commit);
        fs::write(tree.path().join("README.md"), "").unwrap();
        assert_eq!(touched("HEAD").unwrap(), []);
        shell("mv deploy/slurm/a tests/fuzz/a");
        shell(commit);
        assert_eq!(touched("HEAD~").unwrap(), [Slurm, Fuzz]);
        fs::write(tree.path().join("Cargo.lock"), "").unwrap();
        assert_eq!(touched("HEAD").unwrap(), LongStep::value_variants());
        let error = touched("nothing").unwrap_err().to_string();
        assert!(error.contains("--since needs a commit"), "{error}");
    }
}
