//! Locates the Cargo workspace and its well-known folders, and builds cargo commands for it.

use std::env;
use std::ffi::OsString;
use std::num::NonZero;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::thread;

use anyhow::{Context, Result};
use convoy_setup::commands;

use crate::git;

/// The shipped executables, each built by the package of the same name. They expect to be installed
/// in the same folder.
pub(crate) const PROGRAMS: [&str; 4] = [
    "convoy",
    "convoy-agent",
    "convoy-coordinator",
    "convoy-worker",
];

/// Makes the allocators of rustc and of the C++ compiler use huge pages, which speeds them up.
const HUGE_PAGES: [(&str, &str); 2] = [
    ("MALLOC_CONF", "thp:always,metadata_thp:always"),
    ("GLIBC_TUNABLES", "glibc.malloc.hugetlb=1"),
];

/// The package that builds the worker for Python scripts, which is a shared library.
pub(crate) const EXTENSION_PACKAGE: &str = "convoy-python";

/// The files that are installed in one folder: the programs, and the worker for Python scripts.
pub(crate) fn binaries() -> impl Iterator<Item = &'static str> {
    PROGRAMS.into_iter().chain(["libconvoy_python.so"])
}

/// The number of cores that this process may use.
pub(crate) fn cores() -> usize {
    thread::available_parallelism().map_or(1, NonZero::get)
}

/// The Cargo profile of everything that `cargo xtask test` runs.
pub(crate) const TEST_PROFILE: &str = "ci";

/// Cargo settings that shorten the builds of the tests and of the quick start. Nothing that is
/// meant for a cluster may be built with them.
pub(crate) const BUILD_SHORTCUTS: &str = "deploy/xtask/shortcuts.toml";

/// The checkout this run works on.
pub(crate) struct Workspace {
    /// The folder of the workspace's `Cargo.toml`.
    pub(crate) root: PathBuf,
    /// Where cargo puts what it builds.
    pub(crate) target: PathBuf,
    pub(crate) packages: Vec<Package>,
    cargo: OsString,
}

/// A member of the workspace.
pub(crate) struct Package {
    pub(crate) name: String,
    /// The absolute path of the folder with its `Cargo.toml`.
    pub(crate) folder: PathBuf,
}

impl Workspace {
    /// Finds the workspace that contains the current folder.
    pub(crate) fn locate() -> Result<Self> {
        let cargo = env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
        let mut metadata = Command::new(&cargo);
        metadata.args(["metadata", "--no-deps", "--format-version", "1"]);
        let output = commands::capture(&mut metadata, "reading the workspace")?;
        let metadata: serde_json::Value =
            serde_json::from_str(&output).context("cargo metadata printed no JSON")?;
        let folder = |key: &str| -> Result<PathBuf> {
            let text = metadata[key].as_str();
            Ok(text
                .with_context(|| format!("the output of `cargo metadata` has no {key}"))?
                .into())
        };
        let packages = metadata["packages"].as_array().into_iter().flatten();
        let packages = packages.map(|package| {
            let manifest = Path::new(package["manifest_path"].as_str()?);
            Some(Package {
                name: package["name"].as_str()?.to_owned(),
                folder: manifest.parent()?.to_owned(),
            })
        });
        Ok(Self {
            packages: Option::from_iter(packages)
                .context("`cargo metadata` listed a package without a name or manifest path")?,
            root: folder("workspace_root")?,
            target: folder("target_directory")?,
            cargo,
        })
    }

    /// A workspace for tests. `root` need not exist.
    #[cfg(test)]
    pub(crate) fn at(root: PathBuf) -> Self {
        Self {
            target: root.join("target"),
            root,
            packages: Vec::new(),
            cargo: "cargo".into(),
        }
    }

    /// The innermost package whose folder contains `path`, which is absolute or relative to the
    /// root.
    pub(crate) fn package_of(&self, path: &Path) -> Option<&Package> {
        let path = self.root.join(path);
        let packages = self.packages.iter();
        let enclosing = packages.filter(|package| path.starts_with(&package.folder));
        enclosing.max_by_key(|package| package.folder.components().count())
    }

    /// The folder of the programs that tests run.
    pub(crate) fn test_programs(&self) -> PathBuf {
        self.target.join(TEST_PROFILE)
    }

    /// The paths that a git command prints, relative to the root. `arguments` must include `-z`.
    pub(crate) fn git_paths(&self, arguments: &[&str]) -> Result<Vec<String>> {
        let output = commands::capture(git::command(&self.root).args(arguments), "git")?;
        Ok(output.split_terminator('\0').map(str::to_owned).collect())
    }

    /// All files that git does not ignore, committed or not. They are sorted, and relative to the
    /// root.
    pub(crate) fn source_files(&self) -> Result<Vec<String>> {
        let list = [
            "ls-files",
            "-z",
            "--cached",
            "--others",
            "--exclude-standard",
        ];
        let mut files = self.git_paths(&list)?;
        // Git also lists files that were deleted since the last commit, and links to folders.
        files.retain(|file| self.root.join(file).is_file());
        files.sort();
        Ok(files)
    }

    /// The symlink through which all builds find libtorch. Must match `.cargo/config.toml`.
    pub(crate) fn libtorch_link(&self) -> PathBuf {
        self.root.join(".libtorch/torch")
    }

    /// The folder of the example dataset.
    pub(crate) fn dataset(&self) -> PathBuf {
        self.root.join(".data/fashion-mnist")
    }

    /// The folder for lint and test tools, which are installed per checkout rather than per user.
    pub(crate) fn tools(&self) -> PathBuf {
        self.root.join(".tools")
    }

    /// A cargo command that runs in the workspace root, with the same environment as if the user
    /// had run it.
    ///
    /// LIBTORCH is removed because a different value rebuilds torch-sys, which takes minutes; the
    /// symlink selects libtorch instead. This process's `CARGO_PKG_` and `CARGO_MANIFEST_`
    /// variables would likewise rebuild other crates.
    pub(crate) fn cargo(&self, arguments: &[&str]) -> Command {
        let mut command = Command::new(&self.cargo);
        command
            .args(arguments)
            .current_dir(&self.root)
            .env_remove("LIBTORCH");
        for (name, _) in env::vars_os() {
            let text = name.to_string_lossy();
            if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
                command.env_remove(&name);
            }
        }
        command
    }

    /// Returns the command `cargo build` for `profile`, without a selection of packages.
    pub(crate) fn cargo_build(&self, profile: &str) -> Command {
        self.cargo_with_profile("build", profile)
    }

    /// Returns a cargo command that compiles, such as `clippy`, with all settings of `profile`.
    pub(crate) fn cargo_with_profile(&self, subcommand: &str, profile: &str) -> Command {
        let mut command = self.cargo(&[subcommand, "--locked", "--profile", profile]);
        command.envs(HUGE_PAGES);
        if profile == TEST_PROFILE {
            command.args(["--config", BUILD_SHORTCUTS]);
        }
        command
    }

    /// Formats `path` for messages, relative to the root if possible.
    pub(crate) fn display_path(&self, path: &Path) -> String {
        path.strip_prefix(&self.root)
            .unwrap_or(path)
            .display()
            .to_string()
    }
}
