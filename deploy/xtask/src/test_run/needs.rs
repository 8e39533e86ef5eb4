//! Installs what tests need, and tells them where it is.

use std::path::Path;
use std::process::Command;

use anyhow::Result;

use crate::python::{self, Packages};
use crate::steps::Steps;
use crate::workspace::Workspace;
use crate::{browser, conda, scripts, setup, system_packages};

const S3_SERVER_FOLDER: &str = "seaweedfs";
const S3_SERVER_PACKAGE: &str = "seaweedfs=4.18";
const S3_SERVER_PROGRAM: &str = "bin/weed";

/// Something that is installed only if a chosen test needs it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Need {
    /// C++ and nasm.
    Compilers,
    Libtorch,
    /// Fashion-MNIST.
    Dataset,
    /// The programs that set up network namespaces.
    Namespaces,
    /// Chromium, Node.js and Playwright.
    Browser,
    /// ruff, mypy, ESLint and tsc.
    Linters,
    /// SeaweedFS.
    S3Server,
    Python(&'static Packages),
}

impl Need {
    /// Installs those of `needs` that a build needs.
    pub(super) fn install_for_build(
        workspace: &Workspace,
        custom_libtorch: Option<&Path>,
        needs: &[Self],
        steps: &mut Steps,
    ) -> Result<()> {
        if needs.contains(&Self::Libtorch) {
            setup::install_build_dependencies(workspace, custom_libtorch, steps)
        } else if needs.contains(&Self::Compilers) {
            setup::install_compilers(steps)
        } else {
            Ok(())
        }
    }

    /// Installs the `needs` that only the tests need, each once.
    pub(super) fn install_for_tests(
        workspace: &Workspace,
        needs: &[Self],
        steps: &mut Steps,
    ) -> Result<()> {
        let uses_pip = |need: &Self| !matches!(need, Self::Compilers | Self::Libtorch);
        if needs.iter().any(uses_pip) {
            setup::install_pip(steps)?;
        }
        for (index, need) in needs.iter().enumerate() {
            if !needs[..index].contains(need) {
                need.install(workspace, steps)?;
            }
        }
        Ok(())
    }

    fn install(self, workspace: &Workspace, steps: &mut Steps) -> Result<()> {
        match self {
            // `install_for_build` has installed these.
            Self::Compilers | Self::Libtorch => Ok(()),
            Self::Dataset => setup::install_dataset(workspace, steps),
            Self::Namespaces => steps.run(
                "ip and unshare",
                "for tests in network namespaces",
                system_packages::ensure_namespace_tools,
            ),
            Self::Browser => browser::ensure(workspace, steps),
            Self::Linters => scripts::ensure_linters(workspace, steps),
            Self::S3Server => steps.run("seaweedfs", "an S3 server, from conda-forge", || {
                let folder = workspace.tools().join(S3_SERVER_FOLDER);
                conda::install(&folder, &[S3_SERVER_PACKAGE], &[S3_SERVER_PROGRAM])
            }),
            Self::Python(packages) => packages.ensure(workspace, steps).map(drop),
        }
    }

    /// Sets the environment variables through which the tests run by `command` find this
    /// dependency. The other Python packages need none, because tests look for them in `.tools`.
    pub(super) fn configure(self, workspace: &Workspace, command: &mut Command) {
        if self == Self::S3Server {
            let folder = workspace.tools().join(S3_SERVER_FOLDER);
            command.env("CONVOY_WEED", folder.join(S3_SERVER_PROGRAM));
        }
        if self == Self::Python(&python::UV) {
            command.env("CONVOY_UV", python::uv_program(workspace));
        }
        if self == Self::Python(&python::TORCHVISION) {
            python::enable_torchvision(workspace, command);
        }
    }
}
