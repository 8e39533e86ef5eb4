//! Decides which files, devices and environment variables a sandboxed process gets. The process is
//! either a worker of a non-admin user's job, or a *build* that installs such a job's packages.
//!
//! *Opened folders* are those that the node's configuration lets non-admin users read
//! (`member_folders`).

use std::collections::BTreeMap;
use std::env;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;

use convoy_checkpoint::OWNER_FILE;
use convoy_inputs::{STORE_VARIABLE, Store};
use convoy_process::python::EXTENSION_FILE;
use convoy_process::{PARENT_PID_FLAG, nccl, sibling_binary};
use convoy_sandbox::{Access, Policy, Program};
use convoy_session::SANDBOX_VARIABLE;
use convoy_session::agent::Assignment;

use super::scratch::{SHARED_MEMORY, Scratch};
use super::{PythonInstallation, SandboxProcess, Sandboxes, caches};
use crate::limits::WorkerLimits;
use crate::worker_process::WorkerContext;

/// Where the job's home and the input store appear in the sandbox. Neither is inside another
/// granted folder, because it would inherit that folder's access rights.
const HOME: &str = "/.convoy/home";
const STORE: &str = "/.convoy/inputs";

/// The devices that a worker needs in addition to those of its own GPUs.
const SHARED_GPU_DEVICES: [&str; 5] = [
    "/dev/nvidiactl",
    "/dev/nvidia-uvm",
    "/dev/nvidia-uvm-tools",
    "/dev/gdrdrv",
    "/dev/infiniband",
];

/// The agent's environment variables that a worker inherits; a trailing `*` matches any suffix. All
/// others are withheld, because they may hold credentials.
const INHERITED_VARIABLES: [&str; 29] = [
    "ATEN_*",
    "CONVOY_GPU_KERNELS",
    "CONVOY_HEARTBEAT_TIMEOUT_S",
    "CONVOY_LOG",
    "CONVOY_STARTUP_TIMEOUT_S",
    "CUBLAS_*",
    "CUDA_*",
    "CUDNN_*",
    "FI_*",
    "HF_ENDPOINT",
    "LANG",
    "LC_*",
    "LD_*",
    "MALLOC_*",
    "MKL_*",
    "NCCL_*",
    "NVIDIA_TF32_OVERRIDE",
    "OMP_*",
    "ONEDNN_*",
    "OPENBLAS_*",
    "PATH",
    "PYTHON*",
    "PYTORCH_*",
    "REQUESTS_CA_BUNDLE",
    "RUST_BACKTRACE",
    "SSL_CERT_*",
    "TORCH_*",
    "TZ",
    "UCX_*",
];

/// Exceptions to [`INHERITED_VARIABLES`]. They name folders that libraries write to, which a
/// sandbox may not change. Without them, libraries use their default folders in `HOME`.
const CACHE_VARIABLES: [&str; 4] = [
    "CUDA_CACHE_PATH",
    "PYTORCH_KERNEL_CACHE_PATH",
    "TORCH_EXTENSIONS_DIR",
    "TORCH_HOME",
];

/// Variables that hold paths from which libraries load files. The sandbox may read these paths.
const PATH_VARIABLES: [&str; 8] = [
    "LD_LIBRARY_PATH",
    "LD_PRELOAD",
    "NCCL_CONF_FILE",
    "NCCL_GRAPH_FILE",
    "NCCL_TOPO_FILE",
    "REQUESTS_CA_BUNDLE",
    "SSL_CERT_DIR",
    "SSL_CERT_FILE",
];

/// Paths in the agent's home that may hold credentials. They stay hidden even if an opened folder
/// contains that home.
const PRIVATE_IN_HOME: [&str; 6] = [
    ".aws",
    ".cache/huggingface",
    ".config",
    ".local/state",
    ".netrc",
    ".ssh",
];

/// What one worker needs of the node.
pub(crate) struct WorkerNeeds<'a> {
    pub(crate) assignment: &'a Assignment,
    /// The command that would start the worker without a sandbox.
    pub(crate) command: &'a Command,
    pub(crate) python: Option<&'a PythonInstallation>,
    /// The folders of the job's own packages.
    pub(crate) packages: Vec<PathBuf>,
    /// The worker's spec file and the local copies of the job's inputs.
    pub(crate) inputs: Vec<PathBuf>,
    /// The paths of `[data]`, which may lead into an opened folder through a link.
    pub(crate) data: Vec<PathBuf>,
    /// The job's own folders.
    pub(crate) outputs: &'a [PathBuf],
    /// The device files of the GPUs that the worker may open.
    pub(crate) gpus: &'a [PathBuf],
    /// Whether `gpus` includes the GPUs of the job's other workers or ranks on this node.
    pub(crate) can_open_peers: bool,
    /// Whether the worker talks to the agent through its standard input.
    pub(crate) has_socket: bool,
    pub(crate) limits: WorkerLimits,
}

/// What a command that installs a job's packages needs of the node.
pub(crate) struct BuildNeeds<'a> {
    pub(crate) command: &'a Command,
    pub(crate) python: Option<&'a PythonInstallation>,
    pub(crate) inputs: &'a [PathBuf],
    /// The only folders that the build can change.
    pub(crate) outputs: &'a [PathBuf],
    pub(crate) limits: WorkerLimits,
}

impl Sandboxes {
    /// Returns the sandbox of a worker, and the command of its launcher.
    pub(crate) fn prepare(
        &self,
        context: &WorkerContext,
        needs: &WorkerNeeds<'_>,
    ) -> anyhow::Result<(SandboxProcess, Command)> {
        let (assignment, command) = (needs.assignment, needs.command);
        let scratch = self.scratch(&assignment.worker.job, assignment.owner.token)?;
        for folder in needs.outputs {
            convoy_files::ensure_folder(folder)?;
        }
        let environment = self.environment(needs);
        let mut policy = base_policy(context, needs.limits, &scratch, &self.closed_ports);
        // Grant access to the program, unless it is in the job's packages. There it is a link that
        // the job created, so a grant would expose whatever the link points to.
        let program = Path::new(command.get_program());
        if !needs
            .packages
            .iter()
            .any(|folder| program.starts_with(folder))
        {
            policy.grant(Access::Read, [program]);
        }
        policy.grant(Access::Read, &needs.packages);
        policy.grant(Access::Read, libraries(&environment, needs.python));
        if needs.python.is_some() || !needs.packages.is_empty() {
            policy.grant(Access::Read, [sibling_binary(EXTENSION_FILE)?]);
        }
        grant_job_files(&mut policy, context, needs, &scratch);
        if !needs.gpus.is_empty() {
            policy.grant(Access::Device, needs.gpus);
            policy.grant(Access::Device, SHARED_GPU_DEVICES);
            policy.grant(Access::Read, [nccl::DEFAULT_TOPOLOGY_FILE]);
        }
        // The worker exits if its parent is not the given process. Inside the sandbox's PID
        // namespace, the parent has pid 1.
        let parent = [PARENT_PID_FLAG, "1"].map(OsString::from);
        let arguments = command.get_args().map(OsString::from).chain(parent);
        policy.program = Some(Program {
            path: command.get_program().into(),
            arguments: arguments.collect(),
            environment,
            working_dir: command.get_current_dir().unwrap_or(Path::new(HOME)).into(),
            has_socket: needs.has_socket,
        });
        Ok(SandboxProcess::new(&policy, scratch)?)
    }

    /// Like [`Self::prepare`], but for a build. Other jobs reuse the installed packages, so the
    /// build gets its own temporary folders instead of sharing the job's.
    pub(crate) fn prepare_build(
        &self,
        context: &WorkerContext,
        needs: &BuildNeeds<'_>,
    ) -> anyhow::Result<(SandboxProcess, Command)> {
        let command = needs.command;
        let scratch = Arc::new(self.roots.create()?);
        let mut environment = self.inherited_variables();
        add_own_variables(&mut environment, command);
        let mut policy = base_policy(context, needs.limits, &scratch, &self.closed_ports);
        policy.grant(Access::Read, [command.get_program()]);
        policy.grant(Access::Read, libraries(&environment, needs.python));
        policy.grant(Access::Read, needs.inputs);
        policy.grant(Access::Write, needs.outputs);
        policy.program = Some(Program {
            path: command.get_program().into(),
            arguments: command.get_args().map(OsString::from).collect(),
            environment,
            working_dir: command.get_current_dir().unwrap_or(Path::new(HOME)).into(),
            has_socket: false,
        });
        Ok(SandboxProcess::new(&policy, scratch)?)
    }

    fn inherited_variables(&self) -> BTreeMap<String, OsString> {
        let is_inherited =
            |name: &String| self.member_variables.contains(name) || is_library_setting(name);
        let inherited = env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok().filter(is_inherited)?, value))
        });
        inherited.collect()
    }

    /// The complete environment of a worker. Variables that name a shared model cache are
    /// redirected to the job's own cache.
    fn environment(&self, needs: &WorkerNeeds<'_>) -> BTreeMap<String, OsString> {
        let mut environment = self.inherited_variables();
        for (name, value) in &mut environment {
            if let Some(folder) = caches::own_folder(name) {
                *value = Path::new(HOME).join(folder).into();
            }
        }
        if !needs.gpus.is_empty() {
            add_nccl_settings(&mut environment, needs.can_open_peers);
        }
        if let Some(python) = needs.python {
            environment.insert("PYTHONUSERBASE".to_owned(), python.user_base.clone().into());
        }
        add_own_variables(&mut environment, needs.command);
        environment
    }
}

/// Adds the variables of `command`, and those that describe the sandbox.
fn add_own_variables(environment: &mut BTreeMap<String, OsString>, command: &Command) {
    let mut set = |name: &str, value: OsString| environment.insert(name.to_owned(), value);
    for (name, value) in command.get_envs() {
        set(&name.to_string_lossy(), value.unwrap_or_default().into());
    }
    set(SANDBOX_VARIABLE, "1".into());
    set("HOME", HOME.into());
    set("TMPDIR", HOME.into());
    set("USER", "convoy".into());
    set(STORE_VARIABLE, STORE.into());
}

/// Adds the settings of NCCL's configuration files, which the sandbox can't read. Unless the worker
/// may open its peers' GPUs, also disables the NCCL features that need them. Variables that are
/// already in `environment` take precedence.
fn add_nccl_settings(environment: &mut BTreeMap<String, OsString>, can_open_peers: bool) {
    let mut settings = nccl::file_settings();
    settings.retain(|name, _| is_library_setting(name));
    if !can_open_peers {
        for (name, value) in nccl::WITHOUT_PEER_ACCESS {
            let entry = settings.entry(name.to_owned());
            entry.or_insert_with(|| value.to_owned());
        }
    }
    for (name, value) in settings {
        environment.entry(name).or_insert_with(|| value.into());
    }
}

fn is_library_setting(name: &str) -> bool {
    let matches = |pattern: &&str| match pattern.strip_suffix('*') {
        Some(start) => name.starts_with(start),
        None => name == *pattern,
    };
    INHERITED_VARIABLES.iter().any(matches) && !CACHE_VARIABLES.contains(&name)
}

/// The part of the policy that workers and builds have in common.
fn base_policy(
    context: &WorkerContext,
    limits: WorkerLimits,
    scratch: &Scratch,
    closed_ports: &[u16],
) -> Policy {
    let mut policy = Policy::system();
    policy.closed_ports = closed_ports.to_vec();
    policy.tmp_bytes = limits.memory_bytes;
    policy.max_processes = limits.processes;
    policy.grant(Access::Read, context.confinement.opened_folders());
    policy.grant(Access::Hidden, context.confinement.private_paths());
    let in_home = |home: PathBuf| PRIVATE_IN_HOME.map(|name| home.join(name));
    policy.grant(
        Access::Hidden,
        env::home_dir().into_iter().flat_map(in_home),
    );
    policy.grant_at(Access::Write, scratch.home(), HOME);
    policy.grant_at(Access::Write, scratch.in_memory.clone(), SHARED_MEMORY);
    policy
}

fn grant_job_files(
    policy: &mut Policy,
    context: &WorkerContext,
    needs: &WorkerNeeds<'_>,
    scratch: &Scratch,
) {
    policy.grant(Access::Read, &needs.inputs);
    // These paths may lead into an opened folder through a link.
    policy.linked_paths.clone_from(&needs.data);
    policy
        .linked_paths
        .extend(needs.command.get_current_dir().map(Path::to_owned));
    policy.grant(Access::WriteFiles, needs.outputs);
    // Make the owner file read-only. If the job deleted it, `convoy rm` would treat the folder as
    // another job's.
    policy.grant(
        Access::Read,
        needs.outputs.iter().map(|folder| folder.join(OWNER_FILE)),
    );
    // The worker may open objects in the input store but not list them. They are named by the hash
    // of their content, and a worker knows only the hashes of its own job's data.
    // `objects` is the folder on the host, and `store` gives the paths inside the sandbox.
    let (objects, store) = (
        context.store.objects_folder(),
        Store::new(STORE.into(), None),
    );
    policy.grant_at(Access::ReadByName, objects, store.objects_folder());
    policy.grant_at(
        Access::WriteFiles,
        scratch.unpacked(),
        store.unpacked_folder(),
    );
}

/// The folders and files from which a worker with this environment loads code.
fn libraries(
    environment: &BTreeMap<String, OsString>,
    python: Option<&PythonInstallation>,
) -> Vec<PathBuf> {
    let values = PATH_VARIABLES
        .iter()
        .filter_map(|name| environment.get(*name));
    let mut paths = Vec::from_iter(values.flat_map(env::split_paths));
    // PyTorch's libtorch loads CUDA from the package beside its own.
    let libtorch = paths
        .iter()
        .find(|path| path.join("libtorch_cpu.so").exists());
    paths.extend(libtorch.map(|folder| folder.join("../../nvidia")));
    paths.extend(python.into_iter().flat_map(|python| python.paths.clone()));
    // Drop empty and relative entries, and `/`. Python is queried with `/` as its working folder,
    // so any of these could expose the whole file system.
    paths.retain(|path| path.is_absolute() && path.parent().is_some());
    paths
}
