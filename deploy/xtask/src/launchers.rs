//! The steps of `--long` on a real Slurm and a real Kubernetes, which the scripts in
//! `tests/launchers` start in namespaces of their own.

use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, ensure};
use convoy_setup::commands;

use crate::dist::{Image, Variant};
use crate::steps::{Ending, Steps};
use crate::workspace::Workspace;
use crate::{conda, python, system_packages};

const SLURM_PACKAGES: [(&str, &str); 2] = [
    ("slurm-wlm", "/usr/sbin/slurmctld"),
    ("munge", "/usr/sbin/munged"),
];

const KUBERNETES_PACKAGES: [(&str, &str); 6] = [
    ("containerd", "/usr/bin/ctr"),
    ("runc", "/usr/sbin/runc"),
    ("containernetworking-plugins", "/usr/lib/cni/bridge"),
    ("busybox-static", "/bin/busybox"),
    ("iptables", "/usr/sbin/iptables"),
    ("openssl", "/usr/bin/openssl"),
];

/// From conda-forge; Debian has none of these in a version that fits the others.
const KUBERNETES_TOOLS: [&str; 5] = [
    "kubernetes-server=1.34",
    "kubernetes-client=1.34",
    "kubernetes-helm",
    "etcd",
    "coredns",
];

/// `torchvision` is the folder of PyTorch, for torchrun.
pub(crate) fn slurm(workspace: &Workspace, torchvision: &Path, steps: &mut Steps) -> Result<()> {
    steps.run("packages of Slurm", "its daemons and munge", || {
        system_packages::establish_files(&SLURM_PACKAGES)
    })?;
    let mut test = script(workspace, "slurm")?;
    python::offer_torchvision(&mut test, torchvision);
    steps.run("Slurm", "lost nodes and requeues on three nodes", || {
        commands::run(&mut test, "the tests on Slurm").map(|()| Ending::Done)
    })
}

pub(crate) fn kubernetes(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let mut test = script(workspace, "kubernetes")?;
    let tools = workspace.tools().join("kubernetes");
    steps.run(
        "packages of Kubernetes",
        "containerd, the control plane and Helm: 1 GB",
        || {
            system_packages::establish_files(&KUBERNETES_PACKAGES)?;
            let files = ["bin/kubelet", "bin/helm", "bin/etcd", "bin/coredns"];
            conda::install(&tools, &KUBERNETES_TOOLS, &files)
        },
    )?;
    steps.run(
        "Kubernetes",
        "the image, the Helm chart and the Job, with real pods",
        || {
            let image = Image {
                variant: Variant::Cpu,
                programs: &programs(workspace),
                torch: &workspace.libtorch_link(),
            };
            test.env("CONVOY_IMAGE", image.pack(image.programs)?);
            test.env("CONVOY_KUBERNETES_TOOLS", tools.join("bin"));
            commands::run(&mut test, "the tests on Kubernetes").map(|()| Ending::Done)
        },
    )
}

fn programs(workspace: &Workspace) -> PathBuf {
    workspace.target.join("ci")
}

fn script(workspace: &Workspace, name: &str) -> Result<Command> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "the step {name} needs root, for its namespaces and daemons"
    );
    let mut script = Command::new("python3");
    script
        .args([
            "-B",
            &format!("tests/launchers/test_{name}.py"),
            "--verbose",
        ])
        .current_dir(&workspace.root)
        .env("CONVOY_BIN_DIR", programs(workspace))
        .env("CONVOY_LIBTORCH", workspace.libtorch_link());
    Ok(script)
}
