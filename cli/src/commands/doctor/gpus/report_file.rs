//! Builds the bug report file of `convoy doctor --gpus`: versions, findings and logs.
//!
//! **Invariant:** it includes only environment variables that configure CUDA, NCCL and libtorch.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Read, Seek, SeekFrom};
use std::path::{Path, PathBuf};

/// Logs by their path in the trial's folder.
pub(super) type Logs = BTreeMap<PathBuf, String>;

/// Bytes kept from each end of a long log, to show how the process started and how it failed.
const LOG_PART_BYTES: u64 = 16 << 10;
/// Bounds the report when workers crash repeatedly, since each leaves a log.
const MAX_LOGS: usize = 64;

const REPORTED_ENV_PREFIXES: [&str; 8] = [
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

pub(super) fn render(findings: &str, logs: &str) -> String {
    let system = rustix::system::uname();
    let system = [system.sysname(), system.release(), system.machine()];
    let system = system.map(|part| part.to_string_lossy()).join(" ");
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.into_string().ok().filter(|name| is_reported(name))?;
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

pub(super) fn render_logs(logs: &Logs) -> String {
    let section = |(path, text): (&PathBuf, &String)| format!("\n== {}\n{text}", path.display());
    Vec::from_iter(logs.iter().map(section)).concat()
}

fn is_reported(name: &str) -> bool {
    REPORTED_ENV_PREFIXES
        .iter()
        .any(|prefix| name.starts_with(prefix))
        && !SECRET_WORDS.iter().any(|word| name.contains(word))
}

/// Adds or refreshes every `*.log` under `root`. Files that disappear meanwhile are skipped.
pub(super) fn collect_logs(root: &Path, logs: &mut Logs) {
    let mut folders = vec![root.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(folder).into_iter().flatten().flatten() {
            let path = entry.path();
            if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "log")
                && let (Ok(name), Ok(text)) = (path.strip_prefix(root), excerpt(&path))
                && (logs.len() < MAX_LOGS || logs.contains_key(name))
                // Skip the coordinators' binary files, which also end in `.log`.
                && !text.contains('\0')
            {
                logs.insert(name.to_owned(), text);
            }
        }
    }
}

fn excerpt(path: &Path) -> io::Result<String> {
    let (mut file, mut bytes) = (File::open(path)?, Vec::new());
    let omitted = file.metadata()?.len().saturating_sub(2 * LOG_PART_BYTES);
    (&file).take(LOG_PART_BYTES).read_to_end(&mut bytes)?;
    if omitted > 0 {
        bytes.extend(format!("\n[{omitted} bytes left out]\n").bytes());
        file.seek(SeekFrom::Start(LOG_PART_BYTES + omitted))?;
    }
    file.take(LOG_PART_BYTES).read_to_end(&mut bytes)?;
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn long_log_keeps_its_head_and_tail() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("node")).unwrap();
        let long = format!("started\n{}failed\n", "step\n".repeat(100_000));
        fs::write(folder.path().join("node/worker.log"), long).unwrap();
        fs::write(folder.path().join("job.toml"), "no log").unwrap();
        let mut collected = Logs::new();
        collect_logs(folder.path(), &mut collected);
        let text = render_logs(&collected);
        assert!(text.starts_with("\n== node/worker.log\nstarted\n"));
        assert!(text.ends_with("failed\n") && text.contains("[467247 bytes left out]"));
        assert_eq!(collected.len(), 1);
    }
}
