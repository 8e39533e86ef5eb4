//! `cargo xtask dist`: builds the wheel, the .deb and the container images. The wheel and the .deb
//! have the same `bin` and `share`; only the images include libtorch.

mod deb;
mod image;
mod manylinux;
mod wheel;

use std::env;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::Parser;
use convoy_output::eprint_line;
use convoy_setup::staging::Staging;
use convoy_setup::{commands, libtorch};

use crate::steps::{StepOutcome, Steps};
use crate::workspace::{Workspace, binaries};
use crate::{python, quickstart, setup};

pub(crate) use image::{Image, Variant};

const NAME: &str = "convoy-train";
const VERSION: &str = env!("CARGO_PKG_VERSION");
const SUMMARY: &str = "Fault-tolerant distributed training for PyTorch";
/// The Cargo profile of packaged binaries.
const PROFILE: &str = "packaged";
/// The size limit of the wheel and the .deb. It is PyPI's default limit for a file.
const MAX_PACKAGE_BYTES: u64 = 100_000_000;
/// Convoy's licences, in the repository's root.
const LICENCE_FILES: [&str; 2] = ["LICENSE-MIT", "LICENSE-APACHE"];

/// Each shell's completion file, relative to `share`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/convoy"),
    ("zsh", "zsh/vendor-completions/_convoy"),
    ("fish", "fish/vendor_completions.d/convoy.fish"),
];

/// Selects the packages and their output folder.
#[derive(Parser)]
pub(crate) struct DistArguments {
    /// The output folder; target/dist by default.
    #[arg(long, value_name = "FOLDER")]
    out: Option<PathBuf>,
    /// Skip the images and the .deb, which needs dpkg-deb.
    #[arg(long)]
    wheel_only: bool,
    /// Use this system's compiler instead of conda-forge's for glibc 2.28. The packages then need a
    /// system as new as this one.
    #[arg(long)]
    system_compiler: bool,
    /// The images to write as OCI archives.
    #[arg(
        long,
        value_delimiter = ',',
        default_value = "cpu",
        conflicts_with = "wheel_only"
    )]
    images: Vec<Variant>,
    /// Use the libtorch that Convoy would find in this Python's environment, if the source tree has
    /// none yet, and the profile `release`. pip passes this.
    #[arg(long, value_name = "FILE")]
    for_python: Option<PathBuf>,
}

impl DistArguments {
    /// What `cargo xtask dist` builds without options.
    pub(crate) fn all_packages() -> Self {
        Self::parse_from(["dist"])
    }

    /// pip installs its wheel on the machine that built it, so the size does not matter.
    fn is_for_pip(&self) -> bool {
        self.for_python.is_some()
    }

    fn profile(&self) -> &'static str {
        if self.is_for_pip() {
            "release"
        } else {
            PROFILE
        }
    }

    /// The folder into which cargo builds the programs.
    fn programs(&self, workspace: &Workspace) -> PathBuf {
        workspace.target.join(self.profile())
    }

    pub(crate) fn out_folder(&self, workspace: &Workspace) -> PathBuf {
        let default = || workspace.target.join("dist");
        self.out.clone().unwrap_or_else(default)
    }
}

/// Builds the programs and packs them.
pub(crate) fn run(
    workspace: &Workspace,
    libtorch_dir: Option<&Path>,
    arguments: &DistArguments,
    steps: &mut Steps,
) -> Result<()> {
    // `--for-python` applies only if the source tree has no libtorch yet.
    let python = arguments
        .for_python
        .as_deref()
        .filter(|_| !workspace.libtorch_link().exists());
    let detected = python
        .and_then(libtorch::default_for)
        .map(|detected| detected.folder);
    setup::install_build_dependencies(workspace, libtorch_dir.or(detected.as_deref()), steps)?;
    let tool = python::WHEEL.ensure(workspace, steps)?;
    build_programs(workspace, arguments, steps)?;
    let programs = arguments.programs(workspace);
    let out = arguments.out_folder(workspace);
    steps.run("packages", &workspace.display_path(&out), || {
        // Packaged files must be readable by all users.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        let staging = Staging::new(&out.join(NAME))?;
        let packed = staging.subfolder("packed")?;
        wheel::pack(
            workspace,
            &programs,
            &staging.subfolder("wheel")?,
            &tool,
            &packed,
        )?;
        if !arguments.wheel_only {
            deb::pack(workspace, &programs, &staging.subfolder("deb")?, &packed)?;
        }
        for file in fs::read_dir(&packed)? {
            let file = file?;
            let (bytes, destination) = (file.metadata()?.len(), out.join(file.file_name()));
            ensure!(
                bytes <= MAX_PACKAGE_BYTES || arguments.is_for_pip(),
                "{} is {bytes} bytes, but the limit for packages is {MAX_PACKAGE_BYTES}",
                destination.display()
            );
            fs::rename(file.path(), &destination)?;
            eprint_line(format_args!(
                "    {}: {:.1} MB",
                workspace.display_path(&destination),
                bytes as f64 / 1e6
            ));
        }
        Ok(StepOutcome::Done)
    })?;
    if !arguments.wheel_only {
        for variant in &arguments.images {
            pack_image(workspace, *variant, &programs, &out, steps)?;
        }
    }
    Ok(())
}

fn build_programs(
    workspace: &Workspace,
    arguments: &DistArguments,
    steps: &mut Steps,
) -> Result<()> {
    let programs = arguments.programs(workspace);
    let mut build = build_command(workspace, arguments.profile());
    if !arguments.system_compiler {
        steps.run(
            "toolchain",
            "installing GCC for manylinux into .tools (650 MB)",
            || {
                manylinux::use_toolchain(&workspace.tools().join("manylinux"), &mut build)
                    .context("cannot install the toolchain; --system-compiler builds without it")
            },
        )?;
    }
    steps.run("build", "the programs", || {
        commands::run(&mut build, "the build")?;
        if !arguments.system_compiler {
            for program in binaries() {
                manylinux::check(&programs.join(program))?;
            }
            // Check that the worker still loads libtorch when built with this toolchain.
            let mut worker = Command::new(programs.join("convoy-worker"));
            worker.env("LD_LIBRARY_PATH", workspace.libtorch_link().join("lib"));
            commands::capture(worker.arg("--version"), "starting the worker")?;
        }
        Ok(StepOutcome::Done)
    })
}

fn pack_image(
    workspace: &Workspace,
    variant: Variant,
    programs: &Path,
    out: &Path,
    steps: &mut Steps,
) -> Result<()> {
    let torch = match variant {
        Variant::Cpu => workspace.libtorch_link(),
        Variant::Cuda => python::TORCHVISION.ensure(workspace, steps)?.join("torch"),
    };
    python::UV.ensure(workspace, steps)?;
    let image = Image {
        variant,
        programs,
        torch: &torch,
        uv: &python::uv_program(workspace),
    };
    steps.run("image", "packing Convoy's binaries and libtorch", || {
        let archive = image.pack(out)?;
        let megabytes = fs::metadata(&archive)?.len() / 1_000_000;
        eprint_line(format_args!(
            "    {}: {megabytes} MB",
            workspace.display_path(&archive)
        ));
        Ok(StepOutcome::Done)
    })
}

fn build_command(workspace: &Workspace, profile: &str) -> Command {
    let mut build = quickstart::build_command(workspace, profile);
    if profile == PROFILE {
        // Cargo accepts only one wrapper, so our script calls the user's, such as sccache. A
        // wrapper that is named only in cargo's configuration files is not found.
        let user_wrapper = env::var_os("RUSTC_WRAPPER")
            .or_else(|| env::var_os("CARGO_BUILD_RUSTC_WRAPPER"))
            .unwrap_or_default();
        build.env("CONVOY_USER_RUSTC_WRAPPER", user_wrapper);
        build.env(
            "RUSTC_WRAPPER",
            workspace.root.join("deploy/xtask/compile-packages.sh"),
        );
    }
    build.env("CONVOY_DIST", "1");
    build
}

/// libjpeg's licence requires this notice with binaries that contain it.
const JPEG_CREDIT: &str =
    "\nThis software is based in part on the work of the Independent JPEG Group.\n";

/// Installs binaries, completions, examples and licences. Returns the minimum glibc 2.x minor
/// version that the binaries need.
fn install_files(workspace: &Workspace, programs: &Path, bin: &Path, share: &Path) -> Result<u32> {
    fs::create_dir_all(bin)?;
    for program in binaries() {
        strip(&programs.join(program), &bin.join(program))?;
    }
    for (shell, file) in COMPLETIONS {
        write(
            &share.join(file),
            &commands::capture(
                Command::new(bin.join("convoy")).args(["completions", shell]),
                "the completions",
            )?,
        )?;
    }
    copy_sources(
        &workspace.root.join("deploy/examples"),
        &share.join("convoy/examples"),
    )?;
    let mut copyright = String::new();
    for name in LICENCE_FILES {
        copyright += &read(workspace, name)?;
    }
    copyright += JPEG_CREDIT;
    write(&share.join("doc").join(NAME).join("copyright"), &copyright)?;
    manylinux::oldest_glibc(&Vec::from_iter(binaries().map(|name| bin.join(name))))
}

/// Copies a binary without its symbols, which halves its size.
pub(crate) fn strip(from: &Path, to: &Path) -> Result<()> {
    commands::capture(
        Command::new("strip").arg("-o").arg(to).arg(from),
        "stripping the symbols",
    )
    .map(drop)
}

/// Copies only source files, skipping any keys, data and checkpoints created in that folder.
fn copy_sources(from: &Path, to: &Path) -> Result<()> {
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let (from, to, name) = (from.join(&name), to.join(&name), name.to_string_lossy());
        if from.is_dir() && !name.starts_with('.') {
            copy_sources(&from, &to)?;
        } else if [".toml", ".py", ".md", ".ipynb", "py.typed"]
            .iter()
            .any(|extension| name.ends_with(extension))
        {
            write(&to, &fs::read_to_string(from)?)?;
        }
    }
    Ok(())
}

fn read(workspace: &Workspace, file: &str) -> Result<String> {
    fs::read_to_string(workspace.root.join(file)).with_context(|| format!("cannot read {file}"))
}

fn write(path: &Path, text: &str) -> Result<()> {
    let result = fs::create_dir_all(path.with_file_name("")).and_then(|()| fs::write(path, text));
    result.with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The units that end up in the programs of `profile`, from cargo's plan of the build.
    fn shipped_units(profile: &str) -> Vec<serde_json::Value> {
        let mut plan = build_command(&Workspace::locate().unwrap(), profile);
        plan.args(["-Zunstable-options", "--unit-graph"])
            .env("RUSTC_BOOTSTRAP", "1");
        let plan = commands::capture(&mut plan, "the plan of the build").unwrap();
        let plan: serde_json::Value = serde_json::from_str(&plan).unwrap();
        let mut pending: Vec<_> = plan["roots"].as_array().unwrap().iter().collect();
        let mut seen = std::collections::BTreeSet::new();
        let mut units = Vec::new();
        while let Some(index) = pending.pop() {
            let index = index.as_u64().unwrap();
            let unit = &plan["units"][usize::try_from(index).unwrap()];
            // Macros and build scripts are not shipped, but the C that the scripts compile is.
            let kind = &unit["target"]["kind"][0];
            let is_tool =
                kind == "proc-macro" || (kind == "custom-build" && unit["mode"] == "build");
            if is_tool || !seen.insert(index) {
                continue;
            }
            units.push(unit.clone());
            let dependencies = unit["dependencies"].as_array().unwrap();
            pending.extend(dependencies.iter().map(|dependency| &dependency["index"]));
        }
        units
    }

    #[test]
    fn every_crate_that_reaches_a_cluster_is_fully_optimised() {
        for profile in ["release", PROFILE] {
            let units = shipped_units(profile);
            assert!(units.len() > 100, "{} units", units.len());
            for unit in units {
                assert_eq!(unit["profile"]["opt_level"], "3", "{}", unit["pkg_id"]);
                assert_eq!(unit["profile"]["debug_assertions"], false);
            }
        }
    }

    #[test]
    fn packages_are_compiled_through_the_users_own_wrapper() {
        let root = Workspace::locate().unwrap().root;
        let compile = |user_wrapper: &str| {
            let mut script = Command::new(root.join("deploy/xtask/compile-packages.sh"));
            script.env("CONVOY_USER_RUSTC_WRAPPER", user_wrapper);
            commands::capture(script.args(["echo", "lib.rs"]), "the wrapper").unwrap()
        };
        assert!(compile("").starts_with("lib.rs"));
        assert!(compile("echo").starts_with("echo lib.rs"));
    }

    #[test]
    fn chart_and_examples_name_the_images_of_this_version() {
        let workspace = Workspace::locate().unwrap();
        for (file, text) in [
            (
                "deploy/helm/convoy/Chart.yaml",
                format!("appVersion: \"{VERSION}\""),
            ),
            (
                "deploy/kubernetes/job.yaml",
                format!("convoy:{VERSION}-cuda"),
            ),
        ] {
            assert!(
                read(&workspace, file).unwrap().contains(&text),
                "{file} lacks {text}"
            );
        }
    }

    #[test]
    fn key_among_the_examples_is_not_packed() {
        let (from, to) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
        for name in ["a/job.toml", "a/cluster.key"] {
            write(&from.path().join(name), "").unwrap();
        }
        copy_sources(from.path(), to.path()).unwrap();
        assert!(to.path().join("a/job.toml").exists() && !to.path().join("a/cluster.key").exists());
    }
}
