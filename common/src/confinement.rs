//! Restricts the environment variables in job specs of *members* (non-admin users). Path
//! restrictions depend on the node and are enforced by the agent.
//!
//! **Invariant:** outside a sandbox, no variable that a member may set names a file, a library, a
//! program or a host.

#[cfg(test)]
mod tests;

use crate::document::quoted;
use crate::job_kind::JobKind;
use crate::spec::{JobSpec, WeightsSource, is_remote};

/// Request extension that marks the caller as a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Confined;

/// The variables that members may set.
///
/// Deliberately absent: endpoints (`AWS_ENDPOINT_URL`, `HF_ENDPOINT`), which would receive the
/// agent's credentials; profiles and roles, which select among those credentials;
/// `AWS_REQUEST_PAYER`, which bills the agent's account; and `GOOGLE_SERVICE_ACCOUNT_KEY`, whose
/// JSON may name files and hosts.
pub const MEMBER_VARIABLES: [&str; 28] = [
    // The member's own credentials.
    "AWS_ACCESS_KEY_ID",
    "AWS_SECRET_ACCESS_KEY",
    "AWS_SESSION_TOKEN",
    "AWS_REGION",
    "AWS_DEFAULT_REGION",
    "AWS_SKIP_SIGNATURE",
    "GOOGLE_BEARER_TOKEN",
    "GOOGLE_SKIP_SIGNATURE",
    "HF_TOKEN",
    // Diagnostics, which go to the worker's log.
    "CUDA_LAUNCH_BLOCKING",
    "MKL_VERBOSE",
    "NCCL_DEBUG",
    "NCCL_DEBUG_SUBSYS",
    "ONEDNN_VERBOSE",
    "RUST_BACKTRACE",
    "TORCH_CPP_LOG_LEVEL",
    // Choices among kernels, transports and allocators that are loaded anyway.
    "ATEN_CPU_CAPABILITY",
    "MALLOC_ARENA_MAX",
    "MKL_CBWR",
    "NCCL_ALGO",
    "NCCL_IB_DISABLE",
    "NCCL_P2P_DISABLE",
    "NCCL_PROTO",
    "NCCL_SHM_DISABLE",
    "NVIDIA_TF32_OVERRIDE",
    "ONEDNN_MAX_CPU_ISA",
    "PYTORCH_ALLOC_CONF",
    "PYTORCH_CUDA_ALLOC_CONF",
];

/// Prefixes of further variables that members may set for a Python script. These are safe because a
/// member's script always runs in a sandbox, and the agent itself reads none of them.
pub const SCRIPT_PREFIXES: [&str; 8] = [
    "JOB_",
    "COMET_",
    "MLFLOW_",
    "PYTORCH_",
    "SETUPTOOLS_SCM_",
    "TORCH_",
    "UV_",
    "WANDB_",
];

/// Further variables for a script, which tell Hugging Face's libraries where their cache is. The
/// agent reads them too if it downloads an input, so a spec with such an input may not have them.
pub const SCRIPT_CACHE_VARIABLES: [&str; 5] = [
    "HF_DATASETS_CACHE",
    "HF_DATASETS_OFFLINE",
    "HF_HOME",
    "HF_HUB_CACHE",
    "HF_HUB_OFFLINE",
];

/// Why a member may not submit a spec. Never quotes a value, which may be a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemberSpecError {
    /// The variable is not in [`MEMBER_VARIABLES`].
    #[error(
        "non-admin users may not set {} in [env], because environment variables can make a node \
         load code or leak files and credentials. Remove the variable, or have an admin submit \
         the job. Allowed variables: {}. Scripts may also set {} and names that begin with {}",
        quoted(name),
        MEMBER_VARIABLES.join(", "),
        SCRIPT_CACHE_VARIABLES.join(", "),
        SCRIPT_PREFIXES.join(", ")
    )]
    Variable { name: String },
    /// An empty value counts as unset.
    #[error(
        "non-admin users may not leave {name} in [env] empty, because that would clear the \
         node's own setting; give the variable a value, or remove it"
    )]
    EmptyValue { name: String },
    /// A region becomes part of the names of hosts that receive credentials.
    #[error(
        "non-admin users may set {name} in [env] only to a region, since the value becomes part \
         of a host name. Use a name such as \"eu-west-1\", or have an admin submit the job"
    )]
    Region { name: String },
    /// See [`SCRIPT_CACHE_VARIABLES`].
    #[error(
        "non-admin users may not set {name} in [env] if model.init or [data] is a URL, since the \
         variable would also affect those downloads. Instead, put os.environ[\"{name}\"] = ... \
         above the script's imports"
    )]
    CacheOfDownloads { name: String },
}

/// Validates a member's spec. The coordinator calls this on submission, and each agent again before
/// using the spec.
///
/// # Errors
/// If it has a variable in `[env]` whose name or value is not allowed.
pub fn check_member_spec(spec: &JobSpec) -> Result<(), MemberSpecError> {
    match spec.kind() {
        JobKind::Training => check_training_variables(spec),
        // A command may set any variable: the agent downloads nothing for it, and only the
        // program's processes get the variables, inside the sandbox.
        JobKind::Command(_) => Ok(()),
    }
}

fn check_training_variables(spec: &JobSpec) -> Result<(), MemberSpecError> {
    let is_for_script = |name: &str| {
        spec.python.is_some() && SCRIPT_PREFIXES.iter().any(|start| name.starts_with(start))
    };
    // Variables with a script prefix need no check. Of the others, a script may set the cache
    // variables, and the rest must be in `MEMBER_VARIABLES`.
    for (name, value) in spec.env.iter().filter(|(name, _)| !is_for_script(name)) {
        let name = name.clone();
        if spec.python.is_some() && SCRIPT_CACHE_VARIABLES.contains(&name.as_str()) {
            if has_remote_inputs(spec) {
                return Err(MemberSpecError::CacheOfDownloads { name });
            }
            continue;
        }
        if !MEMBER_VARIABLES.contains(&name.as_str()) {
            return Err(MemberSpecError::Variable { name });
        }
        if value.trim().is_empty() {
            return Err(MemberSpecError::EmptyValue { name });
        }
        if name.ends_with("_REGION") && !is_region(value) {
            return Err(MemberSpecError::Region { name });
        }
    }
    Ok(())
}

/// Whether the agent downloads weights or data for this job. Any URL counts, because requests to
/// the Hugging Face Hub's URLs carry the token stored in `HF_HOME`.
fn has_remote_inputs(spec: &JobSpec) -> bool {
    let has_remote_weights = match &spec.model.init {
        Some(WeightsSource::Hub(_)) => true,
        Some(WeightsSource::File(path)) => is_remote(path),
        None => false,
    };
    has_remote_weights || spec.data_locations().iter().any(|path| is_remote(path))
}

/// Whether `text` looks like a region: at least three lowercase letters or hyphens, then optional
/// digits. Accepts `us-gov-west-1`, and `auto` as used by other object stores. Rejects `s3` and
/// `s3-us-west-1`, which would give a host name that anyone can register as a bucket.
fn is_region(text: &str) -> bool {
    let prefix = text.trim_end_matches(|last: char| last.is_ascii_digit());
    prefix.len() > 2 && (prefix.bytes()).all(|byte| byte.is_ascii_lowercase() || byte == b'-')
}
