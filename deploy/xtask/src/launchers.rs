//! The steps of `cargo xtask test --long` that are Python scripts: real Slurm and Kubernetes
//! clusters, and the installation of the packages. They run in separate Linux namespaces.

use std::path::Path;
use std::process::Command;

use anyhow::{Result, ensure};
use convoy_setup::commands;

use crate::dist::{Image, Variant};
use crate::steps::{StepOutcome, Steps};
use crate::workspace::Workspace;
use crate::{conda, python, system_packages};

/// Debian packages, each with a file whose presence shows that it is installed.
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

/// Installed from conda-forge, because Debian has no mutually compatible versions of these.
const KUBERNETES_TOOLS: [&str; 5] = [
    "kubernetes-server=1.34",
    "kubernetes-client=1.34",
    "kubernetes-helm",
    "etcd",
    "coredns",
];

/// Fails unless this process is root. Call it before the step `name` installs or builds anything.
pub(crate) fn require_root(name: &str) -> Result<()> {
    ensure!(
        rustix::process::geteuid().is_root(),
        "the step {name} needs root, because it creates namespaces and starts daemons"
    );
    Ok(())
}

pub(crate) fn test_slurm(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    steps.run("Slurm packages", "Slurm's daemons and munge", || {
        system_packages::ensure_by_files(&SLURM_PACKAGES)
    })?;
    let mut test = test_script_command(workspace, "tests/launchers/test_slurm.py");
    python::enable_torchvision(workspace, &mut test);
    steps.run(
        "Slurm",
        "testing node loss and requeueing on three nodes",
        || commands::run(&mut test, "the tests on Slurm").map(|()| StepOutcome::Done),
    )
}

pub(crate) fn test_kubernetes(workspace: &Workspace, steps: &mut Steps) -> Result<()> {
    let mut test = test_script_command(workspace, "tests/launchers/test_kubernetes.py");
    let tools = workspace.tools().join("kubernetes");
    steps.run(
        "Kubernetes packages",
        "containerd, the control plane and Helm: 1 GB",
        || {
            system_packages::ensure_by_files(&KUBERNETES_PACKAGES)?;
            let files = ["bin/kubelet", "bin/helm", "bin/etcd", "bin/coredns"];
            conda::install(&tools, &KUBERNETES_TOOLS, &files)
        },
    )?;
    python::UV.ensure(workspace, steps)?;
    test.env("CONVOY_UV", python::uv_program(workspace));
    test.env(
        "CONVOY_TORCH_PACKAGES",
        python::TORCHVISION.ensure(workspace, steps)?,
    );
    let portable_python = workspace.tools().join("portable-python");
    steps.run("Python", "a portable build that pods can download", || {
        let mut query = Command::new("python3");
        query.args([
            "-c",
            "import sys; print('python=%d.%d' % sys.version_info[:2])",
        ]);
        let package = commands::capture(&mut query, "python3")?;
        conda::install(&portable_python, &[package.trim()], &["bin/python3"])
    })?;
    test.env("CONVOY_PORTABLE_PYTHON", &portable_python);
    steps.run(
        "Kubernetes",
        "testing the image, the Helm chart and the Job with real pods",
        || {
            let image = Image {
                variant: Variant::Cpu,
                programs: &workspace.test_programs(),
                torch: &workspace.libtorch_link(),
                uv: &python::uv_program(workspace),
            };
            test.env("CONVOY_IMAGE", image.pack(image.programs)?);
            test.env("CONVOY_KUBERNETES_TOOLS", tools.join("bin"));
            commands::run(&mut test, "the tests on Kubernetes").map(|()| StepOutcome::Done)
        },
    )
}

/// Installs the wheel and the .deb in `folder`, and the repository with pip, and trains with each.
pub(crate) fn test_packages(workspace: &Workspace, folder: &Path, steps: &mut Steps) -> Result<()> {
    let mut test = test_script_command(workspace, "tests/packages/test_packages.py");
    test.env("CONVOY_DIST_DIR", folder);
    test.env(
        "CONVOY_TORCH_PACKAGES",
        python::TORCHVISION.folder(workspace),
    );
    steps.run(
        "installations",
        "testing the wheel, the .deb and a pip build from source",
        || commands::run(&mut test, "the tests of the packages").map(|()| StepOutcome::Done),
    )
}

fn test_script_command(workspace: &Workspace, path: &str) -> Command {
    let mut script = Command::new("python3");
    script
        .args(["-B", path, "--verbose"])
        .current_dir(&workspace.root)
        .env("CONVOY_BIN_DIR", workspace.test_programs())
        .env("CONVOY_LIBTORCH", workspace.libtorch_link());
    script
}
