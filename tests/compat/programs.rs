//! The folders with today's programs and with those of the last release.

use std::env;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;

use serde_json::Value;

use crate::release::{repository, stdout};

const LAST_RELEASE: &str = "a53e51eabdcc33fb7079e6a579c5083ca7ddc168";

/// Each is built by the package of the same name.
const PROGRAMS: [&str; 4] = [
    "convoy",
    "convoy-agent",
    "convoy-coordinator",
    "convoy-worker",
];

/// The worker for Python scripts.
const EXTENSION_PACKAGE: &str = "convoy-python";
const EXTENSION_FILE: &str = "libconvoy_python.so";

pub(crate) static CURRENT: LazyLock<PathBuf> =
    LazyLock::new(|| harness::binary("convoy").parent().unwrap().to_owned());

/// Built on first use, unless `CONVOY_RELEASED_BIN_DIR` is set.
pub(crate) static RELEASED: LazyLock<PathBuf> = LazyLock::new(|| {
    let folder = env::var_os("CONVOY_RELEASED_BIN_DIR").map_or_else(cached_build, PathBuf::from);
    let version = version(&folder);
    assert!(
        version.contains(&LAST_RELEASE[..7]),
        "{} is not a build of {LAST_RELEASE}: {version}",
        folder.display()
    );
    folder
});

pub(crate) fn version(programs: &Path) -> String {
    stdout(Command::new(programs.join("convoy")).arg("--version"))
}

/// Whether the output of `convoy cluster status` shows the newest version that `programs` know.
pub(crate) fn has_cluster_version_of(status: &Value, programs: &Path) -> bool {
    version(programs).contains(&format!("cluster version {}\n", status["cluster_version"]))
}

/// The variable that leads programs outside this clone to its libtorch. Cargo sets `LIBTORCH`.
pub(crate) fn libtorch_variable() -> (&'static str, &'static str) {
    ("CONVOY_LIBTORCH", env!("LIBTORCH"))
}

/// The programs are kept in the user's cache folder, so that all clones share one build.
fn cached_build() -> PathBuf {
    let programs = cache_folder().join("convoy/released").join(LAST_RELEASE);
    if !programs.exists() {
        // The path is fixed, so that an interrupted build continues.
        let checkout = Path::new(env!("CARGO_TARGET_TMPDIR")).join("released");
        check_out(&checkout);
        build(&checkout);
        install(&checkout.join("target/release"), &programs);
        fs::remove_dir_all(checkout).unwrap();
    }
    programs
}

fn cache_folder() -> PathBuf {
    let configured = env::var_os("XDG_CACHE_HOME").map(PathBuf::from);
    configured
        .filter(|folder| folder.is_absolute())
        .unwrap_or_else(|| env::home_dir().unwrap().join(".cache"))
}

/// `destination` appears with all programs or not at all.
fn install(built: &Path, destination: &Path) {
    let parent = destination.parent().unwrap();
    fs::create_dir_all(parent).unwrap();
    let staging = tempfile::tempdir_in(parent).unwrap();
    for name in PROGRAMS.into_iter().chain([EXTENSION_FILE]) {
        let copy = staging.path().join(name);
        fs::copy(built.join(name), &copy).unwrap();
        File::open(copy).unwrap().sync_all().unwrap();
    }
    if let Err(error) = fs::rename(staging.path(), destination) {
        // Another clone may have installed the same programs meanwhile.
        assert!(destination.exists(), "{}: {error}", destination.display());
    }
}

/// Creates a repository of its own, so that `--version` prints the released commit.
fn check_out(checkout: &Path) {
    let git = |arguments: &[&str]| {
        let status = Command::new("git")
            .arg("--git-dir=.git")
            .args(arguments)
            .current_dir(checkout)
            .status();
        assert!(
            status.unwrap().success(),
            "git {arguments:?} failed; in a shallow clone, run `git fetch --unshallow` first"
        );
    };
    fs::create_dir_all(checkout).unwrap();
    git(&["init", "--quiet"]);
    git(&[
        "fetch",
        "--depth=1",
        repository().to_str().unwrap(),
        LAST_RELEASE,
    ]);
    git(&["checkout", "--quiet", "--force", LAST_RELEASE]);
}

/// Links against today's libtorch: cargo passes `LIBTORCH` on to tests.
fn build(checkout: &Path) {
    let mut cargo = Command::new("cargo");
    cargo.args(["build", "--locked", "--release", "--target-dir=target"]);
    for package in PROGRAMS.into_iter().chain([EXTENSION_PACKAGE]) {
        cargo.arg(format!("--package={package}"));
    }
    // As in a package, the worker gets no path to libtorch: it outlives this clone.
    cargo.env("CONVOY_DIST", "1");
    // Unoptimised Rust builds faster and computes the same bits. That is not so for C++ kernels.
    let lockfile = fs::read_to_string(checkout.join("Cargo.lock")).unwrap();
    let names = lockfile
        .lines()
        .filter_map(|line| line.strip_prefix("name = \"")?.strip_suffix('"'));
    for name in names.filter(|name| name.starts_with("convoy") && *name != "convoy-torch") {
        cargo.arg(format!(
            "--config=profile.release.package.{name}.opt-level=0"
        ));
    }
    // xtask sets these for today's tests only.
    cargo.env_remove("RUSTC_BOOTSTRAP");
    cargo.env_remove("RUSTC_WORKSPACE_WRAPPER");
    cargo.current_dir(checkout);
    assert!(cargo.status().unwrap().success(), "{cargo:?}");
}
