//! Embeds the Git commit for `convoy --version`.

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
