//! Writes the result files that users request with `--summary` or `--json`.

use std::path::Path;

use anyhow::Context;
use convoy_common::diagnostic::{Code, Diagnostic};
use serde::Serialize;

/// Checks, without writing it, that `file` is writable, so as to fail before hours of training
/// rather than after. `option` is the flag that named it.
pub fn check(option: &str, file: &Path) -> anyhow::Result<()> {
    if file.is_dir() {
        let headline = format!("{option} {} is a folder", file.display());
        anyhow::bail!(Diagnostic::error(Code::INVALID_USAGE, headline).hint("specify a file"));
    }
    convoy_files::probe_replaceable(file).with_context(|| format!("{option} can't be written"))
}

/// Replaces `file` with `result` as JSON.
pub fn write(file: &Path, result: &impl Serialize) -> anyhow::Result<()> {
    let mut json = serde_json::to_vec_pretty(result)?;
    json.push(b'\n');
    write_bytes(file, &json)
}

/// Replaces `file` with `text`.
pub fn write_text(file: &Path, text: &str) -> anyhow::Result<()> {
    write_bytes(file, text.as_bytes())
}

fn write_bytes(file: &Path, bytes: &[u8]) -> anyhow::Result<()> {
    convoy_files::replace(file, |writer| writer.write_all(bytes))?;
    Ok(())
}
