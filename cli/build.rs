//! Tells `convoy --version` the commit.

use std::path::Path;
use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let ran = Command::new("git")
        .args(arguments)
        .output()
        .ok()
        .filter(|ran| ran.status.success())?;
    Some(String::from_utf8_lossy(&ran.stdout).trim().to_owned())
}

fn main() {
    // Git appends to it whenever HEAD moves.
    let log = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|log| Path::new(log).exists());
    println!(
        "cargo::rerun-if-changed={}",
        log.as_deref().unwrap_or("build.rs")
    );
    println!(
        "cargo::rustc-env=CONVOY_COMMIT={}",
        git(&["rev-parse", "--short=10", "HEAD"])
            .as_deref()
            .unwrap_or("unknown")
    );
}
