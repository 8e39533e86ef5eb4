//! The names of the files that Convoy creates in a job's folders. A file with any other name is
//! assumed to come from the user's script. A job has a *work folder* for its spec and logs, and a
//! *checkpoint folder*; the two may be the same.

use std::path::Path;

pub use convoy_common::output_files::DRAINED_NODES_FOLDER;
pub use convoy_replay::losses::is_file_name as is_loss_file;

/// In the work folder: the spec that workers read.
pub const SPEC_FILE: &str = "spec.json";
/// In the work folder, unless the agent has a `log_dir`.
pub const LOGS_FOLDER: &str = "logs";
/// In the work folder of a `convoy run` that finished.
pub const FINISHED_FILE: &str = "finished.json";
/// In the work folder of a `convoy run` that has ended: a backup of its coordinator's state.
pub const STATE_FILE: &str = "state.backup";
/// Next to [`STATE_FILE`]: the base folder of the spec's relative paths, relative to `--work-dir`.
pub const SPEC_FOLDER_FILE: &str = "spec-folder";
/// In the work folder of a `convoy run` that is running or can be resumed.
pub const COORDINATOR_FOLDER: &str = "coordinator";
/// Beside the work folders: the store of inputs, unless the agent has an `input_dir`.
pub const INPUTS_FOLDER: &str = ".inputs";
/// Among the logs of a `convoy run`.
pub const AGENT_LOG: &str = "agent.log";
/// Among the logs: what uv wrote while it installed the job's packages.
pub const PACKAGES_LOG: &str = "worker-packages.log";
/// Among a script's files, if a copy from another node lacks some of them: the reason.
pub const INCOMPLETE_COPY_FILE: &str = "INCOMPLETE-COPY.txt";

pub(crate) fn is_log(name: &str) -> bool {
    // A multi-node `convoy run` adds the node's name to agent and coordinator log names.
    let prefixes = ["worker-", "agent-", "coordinator-"];
    let has_prefix = prefixes.iter().any(|prefix| name.starts_with(prefix));
    name == AGENT_LOG || (has_prefix && name.ends_with(".log"))
}

pub(crate) fn is_event_file(name: &str) -> bool {
    name.starts_with("events.out.tfevents.") && name.contains(".worker-")
}

/// Matches the files that describe the job itself, as opposed to its logs and results.
pub(crate) fn is_record(name: &str) -> bool {
    [SPEC_FILE, FINISHED_FILE, STATE_FILE, SPEC_FOLDER_FILE].contains(&name)
}

/// Matches a partial file left by a killed writer.
pub(crate) fn is_temporary(name: &str) -> bool {
    name.starts_with('.') && name.ends_with(".convoy.tmp")
}

/// Matches the files that workers use to detect a shared folder.
pub(crate) fn is_probe(name: &str) -> bool {
    let attempt = name.strip_prefix("probe-a").unwrap_or_default();
    attempt.starts_with(|first: char| first.is_ascii_digit())
}

pub(crate) fn is_slice(name: &str) -> bool {
    name.starts_with("slice-g") && name.ends_with(".safetensors")
}

/// Parses the step from the name of a checkpoint's folder.
pub(crate) fn parse_step(name: &str) -> Option<u64> {
    name.strip_prefix("step-")?.parse().ok()
}

/// Whether Convoy creates an entry with this name directly in a job's folder.
pub(crate) fn is_known(name: &str) -> bool {
    let fixed_names = [
        LOGS_FOLDER,
        COORDINATOR_FOLDER,
        convoy_checkpoint::OWNER_FILE,
    ];
    let patterns = [
        is_log,
        is_event_file,
        is_record,
        is_temporary,
        is_probe,
        is_loss_file,
    ];
    fixed_names.contains(&name)
        || parse_step(name).is_some()
        || patterns.iter().any(|matches| matches(name))
}

/// Whether the file at `path` in a job's checkpoint folder is copied to another node when this node
/// is drained. That holds for files of per-sample losses and for anything that the script wrote.
/// Files named like logs or records count as Convoy's own only if the checkpoint folder is also the
/// job's work folder (`is_work_folder`).
#[must_use]
pub fn is_copied_by_drains(path: &Path, is_work_folder: bool) -> bool {
    let path = path.to_string_lossy();
    // Convoy's own files lie directly in the folder, in the folder of logs, or in a checkpoint.
    let is_convoys = match path.split_once('/') {
        None => {
            path == convoy_checkpoint::OWNER_FILE
                || is_temporary(&path)
                || is_probe(&path)
                || is_event_file(&path)
                || (is_work_folder && (is_log(&path) || is_record(&path)))
        }
        Some((LOGS_FOLDER, name)) => is_work_folder && is_log(name),
        Some((folder, name)) => {
            parse_step(folder).is_some()
                && (name == convoy_checkpoint::MANIFEST_FILE
                    || is_slice(name)
                    || is_temporary(name))
        }
    };
    !is_convoys
}

/// Whether the entry at `path` in a job's checkpoint folder was written by the script, or is a
/// folder that may contain such files.
pub(crate) fn is_output(path: &Path, is_work_folder: bool) -> bool {
    let is_losses = path.to_str().is_some_and(is_loss_file);
    is_copied_by_drains(path, is_work_folder) && !may_have_secrets(path) && !is_losses
}

/// Whether `path` may be the job's spec or coordinator state, which can contain secrets. This is
/// checked in every checkpoint folder, because another node may use it as its work folder.
pub(crate) fn may_have_secrets(path: &Path) -> bool {
    path.to_str().is_some_and(is_record) || path.starts_with(COORDINATOR_FOLDER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn drains_copy_a_scripts_files_even_if_their_names_resemble_convoys() {
        let is_copied =
            |path: &str, is_work_folder| is_copied_by_drains(path.as_ref(), is_work_folder);
        let copied = "losses-g1-worker-0.i1.bin probe-accuracy.csv logs/train.txt step-5/grid.png \
                      plots/manifest.json .hidden";
        for path in copied.split_whitespace() {
            assert!(is_copied(path, true), "{path}");
        }
        for path in ["spec.json", "worker-0.log", "logs/worker-0.i1.log"] {
            assert!(is_copied(path, false) && !is_copied(path, true), "{path}");
        }
        for path in ["convoy-owner", "probe-a2.7", "step-00000005/manifest.json"] {
            assert!(!is_copied(path, false), "{path}");
        }
    }
}
