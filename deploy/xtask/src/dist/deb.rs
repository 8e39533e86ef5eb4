//! Builds the package for Debian and Ubuntu: binaries, systemd units and their configuration.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use convoy_setup::commands;

use super::{NAME, SUMMARY, VERSION, install_files, read, write};
use crate::workspace::Workspace;

const SERVICES: [&str; 2] = ["agent", "coordinator"];

/// Stages the package in `tree` and writes the .deb to the folder `out`.
pub(super) fn pack(workspace: &Workspace, programs: &Path, tree: &Path, out: &Path) -> Result<()> {
    let glibc = install_files(
        workspace,
        programs,
        &tree.join("usr/bin"),
        &tree.join("usr/share"),
    )?;
    let source = |name: &str| read(workspace, &format!("deploy/debian/{name}"));
    let mut conffiles = String::new();
    for service in SERVICES {
        let (unit, file) = (
            format!("convoy-{service}.service"),
            format!("etc/convoy/{service}.toml"),
        );
        write(
            &tree.join("usr/lib/systemd/system").join(&unit),
            &source(&unit)?,
        )?;
        write(&tree.join(&file), &configuration(workspace, service)?)?;
        conffiles += &format!("/{file}\n");
    }
    let control = tree.join("DEBIAN");
    write(&control.join("conffiles"), &conffiles)?;
    for script in ["preinst", "postinst", "prerm"] {
        write(&control.join(script), &source(script)?)?;
        fs::set_permissions(control.join(script), Permissions::from_mode(0o755))?;
    }
    let fields = format!(
        "Package: {NAME}\nVersion: {VERSION}\nArchitecture: amd64\nSection: science\nPriority: optional\nMaintainer: Convoy\n\
         Depends: libc6 (>= 2.{glibc}), libstdc++6, adduser, ca-certificates, python3-pip\nDescription: {SUMMARY}\n"
    );
    write(&control.join("control"), &fields)?;
    let mut build = Command::new("dpkg-deb");
    // At level 1, xz takes about as long as gzip, and the package is a fifth smaller.
    build
        .args(["--root-owner-group", "-Zxz", "-z1", "--build"])
        .args([tree, out]);
    commands::capture(&mut build, "packing the .deb")
        .map(drop)
        .context("cannot build the .deb (pass --wheel-only to skip it)")
}

/// Returns the example configuration, with its paths changed to those of the systemd unit.
fn configuration(workspace: &Workspace, service: &str) -> Result<String> {
    let state = format!("/var/lib/convoy-{service}");
    Ok(read(workspace, &format!("deploy/examples/{service}.toml"))?
        .replace(&format!("convoy-{service} --config deploy/examples/{service}.toml"), &format!("systemctl enable --now convoy-{service}"))
        .replace("../../.convoy/coordinator-1", &format!("{state}/data"))
        .replace("../../.convoy/agent", &state)
        .replace("../../.convoy/logs", "/var/log/convoy-agent")
        .replace("cluster_key = \"cluster.key\"", &format!("# The unit copies /etc/convoy/cluster.key here at each start, for its own user.\ncluster_key = \"/run/convoy-{service}/cluster.key\"")))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `preinst` where systemd reports only the unit `active` as running.
    fn run_preinst(action: &str, active: &str) -> std::process::Output {
        let folder = tempfile::tempdir().unwrap();
        let systemctl = folder.path().join("systemctl");
        fs::write(
            &systemctl,
            format!("#!/bin/sh\n[ \"$2\" = {active} ] && echo active"),
        )
        .unwrap();
        fs::set_permissions(&systemctl, Permissions::from_mode(0o755)).unwrap();
        let script = Workspace::locate()
            .unwrap()
            .root
            .join("deploy/debian/preinst");
        let mut shell = Command::new("/bin/sh");
        shell.arg(script).arg(action).env("PATH", folder.path());
        shell.output().unwrap()
    }

    #[test]
    fn package_refuses_to_replace_running_programs() {
        for service in ["convoy-agent", "convoy-coordinator"] {
            let output = run_preinst("upgrade", service);
            assert!(!output.status.success());
            assert!(String::from_utf8_lossy(&output.stderr).contains(service));
        }
        assert!(run_preinst("upgrade", "sshd").status.success());
        assert!(run_preinst("install", "convoy-agent").status.success());
    }

    #[test]
    fn installed_configuration_names_nothing_in_the_source_tree() {
        for service in SERVICES {
            let text = configuration(&Workspace::locate().unwrap(), service).unwrap();
            assert!(
                !text.contains("../")
                    && !text.contains("deploy/")
                    && text.contains("\"/run/convoy-"),
                "{text}"
            );
        }
    }
}
