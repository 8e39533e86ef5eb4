//! The stable codes of diagnostics. `docs/reference/errors.md` lists them for users.

use std::borrow::Cow;
use std::fmt;

use serde::{Deserialize, Serialize};

/// A longer code from another process is not one of ours.
const MAX_CODE_BYTES: usize = 40;

/// The kind of a diagnostic. A released code keeps its name and its meaning.
///
/// It is a string, not an enum, so that all builds store a newer worker's code unchanged.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Code(Cow<'static, str>);

impl Code {
    /// A code from another process. Anything that is not formed like one becomes [`Self::OTHER`].
    #[must_use]
    pub fn parse(name: &str) -> Self {
        let is_allowed = |byte: u8| byte.is_ascii_lowercase() || byte == b'-';
        if (1..=MAX_CODE_BYTES).contains(&name.len()) && name.bytes().all(is_allowed) {
            return Self(Cow::Owned(name.to_owned()));
        }
        Self::OTHER
    }

    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

macro_rules! codes {
    ($(#[doc = $meaning:literal] $constant:ident = $name:literal;)*) => {
        impl Code {
            $(#[doc = $meaning] pub const $constant: Self = Self(Cow::Borrowed($name));)*

            /// The name and the meaning of each code of this build.
            pub const ALL: &[(&str, &str)] = &[$(($name, $meaning.trim_ascii())),*];
        }
    };
}

codes! {
    // Any command

    /// It has no code of its own. Terminals don't show this code.
    OTHER = "other";
    /// A bug in Convoy.
    INTERNAL_ERROR = "internal-error";
    /// The arguments of a command are wrong or contradict each other.
    INVALID_USAGE = "invalid-usage";
    /// A signal or a spot notice stopped the command.
    INTERRUPTED = "interrupted";
    /// A file or folder that was named does not exist.
    FILE_NOT_FOUND = "file-not-found";
    /// Something would be overwritten.
    FILE_EXISTS = "file-exists";
    /// A file can't be read or written.
    FILE_ACCESS = "file-access";
    /// A program or library that Convoy needs is not installed.
    MISSING_PROGRAM = "missing-program";
    /// GPUs were requested, but there are too few that work.
    NO_GPU = "no-gpu";
    /// The machine is short of a resource, such as CPUs, memory or writable disk space.
    MACHINE_RESOURCES = "machine-resources";
    /// An address or interface is unusable, slow or unprotected.
    NETWORK_SETUP = "network-setup";
    /// The nodes of a Slurm or `--nnodes` run did not meet, don't match, or are poorly set up.
    ALLOCATION = "allocation";

    // Specs and configuration files

    /// The file is not valid TOML text.
    INVALID_SYNTAX = "invalid-syntax";
    /// A key does not exist, or does not belong in this file.
    UNKNOWN_KEY = "unknown-key";
    /// A value is missing, wrong or doubtful, or contradicts another.
    INVALID_VALUE = "invalid-value";
    /// The job can't run on that number of workers, or leaves slots unused.
    WORKER_COUNT = "worker-count";
    /// The batch does not fit the data, or the number of data shards.
    BATCH_SIZE = "batch-size";
    /// The request does not apply to this kind of job, such as a command.
    WRONG_JOB_KIND = "wrong-job-kind";

    // Inputs

    /// The dataset can't be read or recognised.
    INVALID_DATA = "invalid-data";
    /// The dataset can be read, but has broken, duplicate or doubtful samples.
    DATA_QUALITY = "data-quality";
    /// The network or its starting weights can't be used.
    INVALID_MODEL = "invalid-model";
    /// A checkpoint is missing, damaged, or from another job.
    INVALID_CHECKPOINT = "invalid-checkpoint";
    /// The job's folder is too large, has files that are left out, or exposes a secret.
    CODE_UPLOAD = "code-upload";
    /// The job's Python packages can't be resolved or installed.
    PACKAGES = "packages";
    /// A bucket, a web server or the Hugging Face Hub failed or denied access.
    REMOTE_STORE = "remote-store";

    // Scripts

    /// The script raised an exception, or exited with an error.
    SCRIPT_EXCEPTION = "script-exception";
    /// The script imports a module that its Python does not have.
    MISSING_MODULE = "missing-module";
    /// A function or value of the script is missing, or has the wrong form.
    SCRIPT_CONTRACT = "script-contract";
    /// The script uses something that Convoy can't run.
    UNSUPPORTED_FEATURE = "unsupported-feature";
    /// Convoy trains differently from the script on its own, or a fork repeats or omits samples.
    CHANGED_TRAINING = "changed-training";
    /// A part of the script does not run, which does not change the training.
    IGNORED_CODE = "ignored-code";
    /// The script has state that checkpoints would lose.
    UNSAVED_STATE = "unsaved-state";
    /// A stored state does not fit the script.
    STATE_MISMATCH = "state-mismatch";
    /// The same computation gave different results.
    NONDETERMINISTIC = "nondeterministic";
    /// The code or its packages differ between nodes, or from those that the job began with.
    CHANGED_CODE = "changed-code";
    /// The ranks of a script made different collective calls, or their states differ.
    RANKS_DISAGREE = "ranks-disagree";

    // Clusters

    /// No cluster is configured, or none of its coordinators answers.
    NO_CLUSTER = "no-cluster";
    /// The credentials are missing or wrong, or don't allow this.
    ACCESS_DENIED = "access-denied";
    /// There is no such job.
    UNKNOWN_JOB = "unknown-job";
    /// There is no such node.
    UNKNOWN_NODE = "unknown-node";
    /// The job is not in a state that allows this.
    JOB_STATE = "job-state";
    /// A limit of the user or the cluster is reached.
    LIMIT_REACHED = "limit-reached";
    /// Two programs are of different releases, or data is newer than the program.
    OLD_VERSION = "old-version";
    /// Some of a job's files are missing or could not be fetched.
    INCOMPLETE_FILES = "incomplete-files";
    /// A node computes or communicates more slowly than its peers or a baseline.
    WEAK_NODE = "weak-node";

    // Why a job waits

    /// No node is connected.
    NO_NODES = "no-nodes";
    /// The nodes are draining, excluded, or otherwise unusable.
    NODES_UNAVAILABLE = "nodes-unavailable";
    /// No node has the labels, programs or hardware that the job needs.
    NO_MATCHING_NODE = "no-matching-node";
    /// Too few slots exist or are free.
    TOO_FEW_SLOTS = "too-few-slots";
    /// Other jobs come first.
    QUEUED = "queued";
    /// The job needs a checkpoint or files that are on other nodes or in a bucket.
    WAITING_FOR_FILES = "waiting-for-files";
    /// Workers wait, or will wait, for their inputs or for streamed data.
    WAITING_FOR_DATA = "waiting-for-data";
    /// The job is paused.
    PAUSED = "paused";
    /// No copy of the job's training state is left.
    STATE_LOST = "state-lost";

    // What a job does

    /// Its workers are starting.
    STARTING = "starting";
    /// It trains or runs, and there is nothing else to report.
    RUNNING = "running";
    /// It trains, but lacks workers, is changing them, or has a warning.
    DEGRADED = "degraded";
    /// It is regrouping after a fault, or diagnosing one.
    RECOVERING = "recovering";
    /// It makes no progress.
    STALLED = "stalled";
    /// It is writing its final checkpoint, or its command is ending.
    FINISHING = "finishing";
    /// It has succeeded.
    FINISHED = "finished";
    /// It was cancelled.
    CANCELLED = "cancelled";

    // Why a job fails

    /// A worker reported an error, or exited.
    WORKER_FAILED = "worker-failed";
    /// A command exited with an error.
    COMMAND_FAILED = "command-failed";
    /// A command reached its time limit.
    TIME_LIMIT = "time-limit";
    /// A worker ran out of memory.
    OUT_OF_MEMORY = "out-of-memory";
    /// Workers made no progress in time.
    WORKER_HUNG = "worker-hung";
    /// A node or a worker was lost.
    NODE_LOST = "node-lost";
    /// The workers can't reach each other.
    GROUP_BROKEN = "group-broken";
    /// The workers' hardware or libraries give different results.
    HARDWARE_MISMATCH = "hardware-mismatch";
    /// The data or starting weights differ between machines, or from those that the job began with.
    DATA_MISMATCH = "data-mismatch";
    /// A checkpoint can't be written.
    CHECKPOINT_WRITE = "checkpoint-write";
    /// A loss or a gradient is NaN or infinite.
    NOT_FINITE = "not-finite";
}
