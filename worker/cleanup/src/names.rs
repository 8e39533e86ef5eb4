//! The names of what lies in a job's folders.

/// In the work folder: the spec that workers read.
pub const SPEC_FILE: &str = "spec.json";
/// In the work folder, unless the agent has a `log_dir`.
pub const LOGS_FOLDER: &str = "logs";
/// In the work folder of a `convoy run` that finished.
pub const FINISHED_FILE: &str = "finished.json";
/// In the work folder of a `convoy run` that has ended: a backup of its coordinator's state.
pub const STATE_FILE: &str = "state.backup";
/// Beside it: where the relative paths of the spec start, as seen from the `--work-dir`.
pub const SPEC_FOLDER_FILE: &str = "spec-folder";
/// In the work folder of a `convoy run` that is running or can be resumed.
pub const COORDINATOR_FOLDER: &str = "coordinator";
/// Beside the work folders: the store of inputs, unless the agent has an `input_dir`.
pub const INPUTS_FOLDER: &str = ".inputs";
/// Among the logs of a `convoy run`.
pub const AGENT_LOG: &str = "agent.log";

pub(crate) fn is_log(name: &str) -> bool {
    // A `convoy run` on several nodes has the node's name in those of agents and coordinators.
    let starts = ["worker-", "agent-", "coordinator-"];
    let is_named = starts.iter().any(|start| name.starts_with(start));
    name == AGENT_LOG || (is_named && name.ends_with(".log"))
}

pub(crate) fn is_curve(name: &str) -> bool {
    name.starts_with("events.out.tfevents.") && name.contains(".worker-")
}

pub(crate) fn is_record(name: &str) -> bool {
    [SPEC_FILE, FINISHED_FILE, STATE_FILE, SPEC_FOLDER_FILE].contains(&name)
}

/// What a writer that was killed has left of a file.
pub(crate) fn is_temporary(name: &str) -> bool {
    name.starts_with('.') && name.ends_with(".convoy.tmp")
}

/// By which workers find out whether they share a folder.
pub(crate) fn is_probe(name: &str) -> bool {
    name.starts_with("probe-a")
}

pub(crate) fn is_slice(name: &str) -> bool {
    name.starts_with("slice-g") && name.ends_with(".safetensors")
}

/// The step of a checkpoint's folder.
pub(crate) fn step(name: &str) -> Option<u64> {
    name.strip_prefix("step-")?.parse().ok()
}

/// Whether Convoy gives this name to something directly in a job's folder.
pub(crate) fn is_known(name: &str) -> bool {
    let named = [
        LOGS_FOLDER,
        COORDINATOR_FOLDER,
        convoy_checkpoint::OWNER_FILE,
    ];
    let patterns = [is_log, is_curve, is_record, is_temporary, is_probe];
    named.contains(&name) || step(name).is_some() || patterns.iter().any(|matches| matches(name))
}
