//! `cargo xtask dist`: the packages. Wheel and .deb hold the same `bin` and `share`; only images hold libtorch.

mod deb;
mod image;
mod manylinux;
mod wheel;

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use convoy_output::eprint_line;
use convoy_setup::staging::Staging;
use convoy_setup::{commands, libtorch};

use crate::steps::{Ending, Steps};
use crate::workspace::{PROGRAMS, Workspace};
use crate::{python, quickstart, setup};

pub(crate) use image::{Image, Variant};

const NAME: &str = "convoy-train";
const VERSION: &str = env!("CARGO_PKG_VERSION");
const SUMMARY: &str = "Distributed training of convolutional networks that survives lost workers";
/// Cargo's profile of the programs in packages.
const PROFILE: &str = "packaged";
/// So that an installation takes seconds.
const MAX_BYTES: u64 = 50_000_000;

/// Where each shell looks, below `share`.
const COMPLETIONS: [(&str, &str); 3] = [
    ("bash", "bash-completion/completions/convoy"),
    ("zsh", "zsh/vendor-completions/_convoy"),
    ("fish", "fish/vendor_completions.d/convoy.fish"),
];

/// Which packages, and where.
#[derive(clap::Args)]
pub(crate) struct Wanted {
    /// Folder for them; target/dist by default.
    #[arg(long, value_name = "FOLDER")]
    out: Option<PathBuf>,
    /// Leave out the images, and the .deb, which needs dpkg-deb.
    #[arg(long)]
    wheel_only: bool,
    /// Build with this system's compiler, for systems as new as this one, instead of with
    /// conda-forge's for glibc 2.28.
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
    /// Build with the libtorch that programs beside this Python would find, if the tree has none yet.
    #[arg(long, value_name = "FILE")]
    for_python: Option<PathBuf>,
}

/// Builds the programs and packs them.
pub(crate) fn run(
    workspace: &Workspace,
    named: Option<&Path>,
    wanted: &Wanted,
    steps: &mut Steps,
) -> Result<()> {
    let python = wanted
        .for_python
        .as_deref()
        .filter(|_| !workspace.libtorch_link().exists());
    let found = python
        .and_then(libtorch::default_for)
        .map(|found| found.folder);
    setup::build_only(workspace, named.or(found.as_deref()), steps)?;
    let tool = python::WHEEL.ensure(workspace, steps)?;
    build_programs(workspace, wanted, steps)?;
    let out = wanted
        .out
        .clone()
        .unwrap_or_else(|| workspace.target.join("dist"));
    steps.run("packages", &workspace.shown(&out), || {
        // Files of packages are for all users.
        rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
        let staging = Staging::new(&out.join(NAME))?;
        let packed = staging.subfolder("packed")?;
        wheel::pack(workspace, &staging.subfolder("wheel")?, &tool, &packed)?;
        if !wanted.wheel_only {
            deb::pack(workspace, &staging.subfolder("deb")?, &packed)?;
        }
        for file in fs::read_dir(&packed)? {
            let file = file?;
            let (bytes, place) = (file.metadata()?.len(), out.join(file.file_name()));
            ensure!(
                bytes <= MAX_BYTES,
                "{} has {bytes} bytes, more than the {MAX_BYTES} that it may have",
                place.display()
            );
            fs::rename(file.path(), &place)?;
            eprint_line(format_args!(
                "    {}: {:.1} MB",
                workspace.shown(&place),
                bytes as f64 / 1e6
            ));
        }
        Ok(Ending::Done)
    })?;
    let mut images = wanted.images.iter().filter(|_| !wanted.wheel_only);
    images.try_for_each(|variant| pack_image(workspace, *variant, &out, steps))
}

fn build_programs(workspace: &Workspace, wanted: &Wanted, steps: &mut Steps) -> Result<()> {
    let mut build = build(workspace);
    if !wanted.system_compiler {
        steps.run(
            "toolchain",
            "GCC for manylinux, into .tools; 650 MB",
            || {
                manylinux::use_toolchain(&workspace.tools().join("manylinux"), &mut build)
                    .context("cannot install the toolchain; --system-compiler builds without it")
            },
        )?;
    }
    steps.run("build", "the programs, fully optimised", || {
        commands::run(&mut build, "the build")?;
        if !wanted.system_compiler {
            for program in PROGRAMS {
                manylinux::check(&workspace.target.join(PROFILE).join(program))?;
            }
            let mut worker = Command::new(workspace.target.join(PROFILE).join("convoy-worker"));
            worker.env("LD_LIBRARY_PATH", workspace.libtorch_link().join("lib"));
            commands::capture(worker.arg("--version"), "starting the worker")?;
        }
        Ok(Ending::Done)
    })
}

fn pack_image(
    workspace: &Workspace,
    variant: Variant,
    out: &Path,
    steps: &mut Steps,
) -> Result<()> {
    let torch = match variant {
        Variant::Cpu => workspace.libtorch_link(),
        Variant::Cuda => python::TORCHVISION.ensure(workspace, steps)?.join("torch"),
    };
    let image = Image {
        variant,
        programs: &workspace.target.join(PROFILE),
        torch: &torch,
    };
    steps.run("image", "the programs with libtorch", || {
        let archive = image.pack(out)?;
        let megabytes = fs::metadata(&archive)?.len() / 1_000_000;
        eprint_line(format_args!(
            "    {}: {megabytes} MB",
            workspace.shown(&archive)
        ));
        Ok(Ending::Done)
    })
}

fn build(workspace: &Workspace) -> Command {
    let mut build = quickstart::build(workspace, PROFILE);
    build.env("CONVOY_DIST", "1");
    build
}

/// The licence of libjpeg asks for this sentence beside programs that contain it.
const JPEG_CREDIT: &str =
    "\nThis software is based in part on the work of the Independent JPEG Group.\n";

/// Puts programs, completions, examples and licences in place. Returns the minor version of the oldest glibc 2 that runs them.
fn fill(workspace: &Workspace, bin: &Path, share: &Path) -> Result<u32> {
    fs::create_dir_all(bin)?;
    for program in PROGRAMS {
        strip(
            &workspace.target.join(PROFILE).join(program),
            &bin.join(program),
        )?;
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
    write(
        &share.join("doc").join(NAME).join("copyright"),
        &(read(workspace, "LICENSE-MIT")? + &read(workspace, "LICENSE-APACHE")? + JPEG_CREDIT),
    )?;
    manylinux::oldest_glibc(&PROGRAMS.map(|program| bin.join(program)))
}

/// Copies a program without its symbols, which are half of it.
pub(crate) fn strip(from: &Path, to: &Path) -> Result<()> {
    commands::capture(
        Command::new("strip").arg("-o").arg(to).arg(from),
        "taking the symbols away",
    )
    .map(drop)
}

/// Without keys, data and checkpoints that somebody made among the examples.
fn copy_sources(from: &Path, to: &Path) -> Result<()> {
    for entry in fs::read_dir(from)? {
        let name = entry?.file_name();
        let (from, to, name) = (from.join(&name), to.join(&name), name.to_string_lossy());
        if from.is_dir() && !name.starts_with('.') {
            copy_sources(&from, &to)?;
        } else if [".toml", ".py", ".md"]
            .iter()
            .any(|ending| name.ends_with(ending))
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
    let written = fs::create_dir_all(path.with_file_name("")).and_then(|()| fs::write(path, text));
    written.with_context(|| format!("cannot write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// By cargo's own plan of the build, which compiles nothing.
    #[test]
    fn every_crate_in_the_packages_is_fully_optimised() {
        let mut plan = build(&Workspace::locate().unwrap());
        plan.args(["-Zunstable-options", "--unit-graph"])
            .env("RUSTC_BOOTSTRAP", "1");
        let plan = commands::capture(&mut plan, "the plan of the build").unwrap();
        let plan: serde_json::Value = serde_json::from_str(&plan).unwrap();
        let mut open: Vec<_> = plan["roots"].as_array().unwrap().iter().collect();
        let mut seen = std::collections::BTreeSet::new();
        while let Some(index) = open.pop() {
            let index = index.as_u64().unwrap();
            let unit = &plan["units"][usize::try_from(index).unwrap()];
            // Macros and build scripts are not shipped, but the C that the scripts compile is.
            let kind = &unit["target"]["kind"][0];
            let is_tool =
                kind == "proc-macro" || (kind == "custom-build" && unit["mode"] == "build");
            if is_tool || !seen.insert(index) {
                continue;
            }
            assert_eq!(unit["profile"]["opt_level"], "3", "{}", unit["pkg_id"]);
            assert_eq!(unit["profile"]["debug_assertions"], false);
            let dependencies = unit["dependencies"].as_array().unwrap();
            open.extend(dependencies.iter().map(|dependency| &dependency["index"]));
        }
        assert!(seen.len() > 100, "{} units", seen.len());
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
