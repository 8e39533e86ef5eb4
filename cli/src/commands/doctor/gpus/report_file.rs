//! The text that people attach to a bug: versions, findings and logs.
//!
//! **Invariant:** of the environment it has only what configures CUDA, NCCL and libtorch.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

/// Logs by their path in the trial's folder.
pub(super) type Logs = BTreeMap<PathBuf, String>;

/// Of a longer log, so much of its beginning and of its end: how it started, and how it failed.
const LOG_PART_BYTES: u64 = 16 << 10;
/// Workers that keep failing leave a log each.
const MAX_LOGS: usize = 64;

const SHOWN_VARIABLES: [&str; 8] = [
    "CONVOY_LIBTORCH",
    "CUBLAS_",
    "CUDA_",
    "CUDNN_",
    "LD_LIBRARY_PATH",
    "NCCL_",
    "NVIDIA_VISIBLE_DEVICES",
    "PYTORCH_",
];
const SECRET_WORDS: [&str; 5] = ["CREDENTIAL", "KEY", "PASSWORD", "SECRET", "TOKEN"];

pub(super) fn text(findings: &str, logs: &str) -> String {
    let system = rustix::system::uname();
    let system = [system.sysname(), system.release(), system.machine()];
    let system = system.map(|part| part.to_string_lossy()).join(" ");
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok().filter(|name| is_shown(name))?;
        Some(format!("{name}={}\n", value.display()))
    });
    let mut variables = Vec::from_iter(variables);
    variables.sort();
    format!(
        "== versions\nconvoy {}\n{system}\n\n== findings\n{findings}\n== environment\n{}{logs}",
        *crate::version::LONG,
        variables.concat()
    )
}

pub(super) fn logs(logs: &Logs) -> String {
    let section = |(path, text): (&PathBuf, &String)| format!("\n== {}\n{text}", path.display());
    Vec::from_iter(logs.iter().map(section)).concat()
}

fn is_shown(name: &str) -> bool {
    SHOWN_VARIABLES.iter().any(|start| name.starts_with(start))
        && !SECRET_WORDS.iter().any(|word| name.contains(word))
}

/// Reads all `*.log` below `root`, or reads them again. What vanishes meanwhile is left out.
pub(super) fn collect_logs(root: &Path, logs: &mut Logs) {
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let path = entry.path();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                folders.push(path);
            } else if path.extension().is_some_and(|ending| ending == "log")
                && let (Ok(name), Ok(text)) = (path.strip_prefix(root), excerpt(&path))
                && (logs.len() < MAX_LOGS || logs.contains_key(name))
                // Coordinators have binary files of this ending.
                && !text.contains('\0')
            {
                logs.insert(name.to_owned(), text);
            }
        }
    }
}

fn excerpt(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    let left_out = file.metadata()?.len().saturating_sub(2 * LOG_PART_BYTES);
    (&file).take(LOG_PART_BYTES).read_to_end(&mut bytes)?;
    if left_out > 0 {
        bytes.extend(format!("\n[{left_out} bytes left out]\n").bytes());
        file.seek(SeekFrom::Start(LOG_PART_BYTES + left_out))?;
    }
    file.take(LOG_PART_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_log_keeps_its_beginning_and_its_end() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("node")).unwrap();
        let long = format!("started\n{}failed\n", "step\n".repeat(100_000));
        fs::write(folder.path().join("node/worker.log"), long).unwrap();
        fs::write(folder.path().join("job.toml"), "no log").unwrap();
        let mut found = Logs::new();
        collect_logs(folder.path(), &mut found);
        let text = logs(&found);
        assert!(text.starts_with("\n== node/worker.log\nstarted\n"));
        assert!(text.ends_with("failed\n") && text.contains("[467247 bytes left out]"));
        assert_eq!(found.len(), 1);
    }
}
