//! Embeds the source of the Python program that writes network files and exports trained models.

use std::path::Path;
use std::{fs, io};

macro_rules! files {
    ($($name:literal),*) => { [$(($name, include_str!(concat!("../exporter/", $name)))),*] };
}

/// `(path, source)` of the exporter's files.
const EXPORTER: [(&str, &str); 19] = files!(
    "__main__.py",
    "convoy_export/__init__.py",
    "convoy_export/lines.py",
    "convoy_export/problems.py",
    "convoy_export/sources.py",
    "convoy_export/outputs.py",
    "convoy_export/tasks.py",
    "convoy_export/hooks.py",
    "convoy_export/python_state.py",
    "convoy_export/passes.py",
    "convoy_export/writes.py",
    "convoy_export/effects.py",
    "convoy_export/autocast.py",
    "convoy_export/calls.py",
    "convoy_export/layouts.py",
    "convoy_export/bits.py",
    "convoy_export/sums.py",
    "convoy_export/file.py",
    "convoy_export/main.py"
);

/// The additional modules that `convoy export` needs to write ONNX and .pt2 files.
const DEPLOYMENT: [(&str, &str); 7] = files!(
    "convoy_deploy/__init__.py",
    "convoy_deploy/replay.py",
    "convoy_deploy/model.py",
    "convoy_deploy/worker.py",
    "convoy_deploy/formats.py",
    "convoy_deploy/int8.py",
    "convoy_deploy/main.py"
);

/// Writes the program into an empty folder, which Python can then run.
///
/// # Errors
/// If a write fails.
pub fn write_exporter(folder: &Path) -> io::Result<()> {
    fs::create_dir_all(folder.join("convoy_export"))?;
    fs::create_dir_all(folder.join("convoy_deploy"))?;
    EXPORTER
        .iter()
        .chain(&DEPLOYMENT)
        .try_for_each(|(name, text)| fs::write(folder.join(name), text))
}
