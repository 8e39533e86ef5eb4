//! The folders with today's programs and with those of the last release.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::{env, fs};

use crate::release::{repository, stdout};

const LAST_RELEASE: &str = "37a259bcdafa73ddee0df2a17ca8ae5871812f64";

const PROGRAMS: [&str; 4] = [
    "convoy",
    "convoy-agent",
    "convoy-coordinator",
    "convoy-worker",
];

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

fn cached_build() -> PathBuf {
    let checkout = repository()
        .join("target/released")
        .join(&LAST_RELEASE[..7]);
    let programs = checkout.join("target/release");
    if !PROGRAMS.iter().all(|name| programs.join(name).exists()) {
        check_out(&checkout);
        build(&checkout);
    }
    programs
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
    cargo.args([
        "build",
        "--locked",
        "--release",
        "--bins",
        "--target-dir=target",
    ]);
    cargo.args(PROGRAMS.map(|name| format!("--package={name}")));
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
