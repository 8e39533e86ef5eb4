//! Embeds the Git commit for `convoy --version`, except in builds for tests and debugging.

use std::env;
use std::path::Path;
use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .args(arguments)
        .output()
        .ok()
        .filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).trim().to_owned())
}

fn main() {
    // With the commit in it, the program would be compiled again after every commit.
    if env::var_os("CARGO_CFG_DEBUG_ASSERTIONS").is_some() {
        println!("cargo::rerun-if-changed=build.rs");
        println!("cargo::rustc-env=CONVOY_COMMIT=unknown (debug build)");
        return;
    }
    // Git appends to the reflog whenever HEAD moves, so watching it reruns this script on each
    // commit.
    let reflog =
        git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|reflog| Path::new(reflog).exists());
    println!(
        "cargo::rerun-if-changed={}",
        reflog.as_deref().unwrap_or("build.rs")
    );
    println!(
        "cargo::rustc-env=CONVOY_COMMIT={}",
        git(&["rev-parse", "--short=10", "HEAD"])
            .as_deref()
            .unwrap_or("unknown")
    );
}
