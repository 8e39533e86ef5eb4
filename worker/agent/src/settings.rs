//! Builds the agent's runtime settings from its configuration: reads keys, looks up interfaces and
//! makes paths absolute.

use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::Context;
use convoy_access::Access;
use convoy_access::tls::Identity;
use convoy_client::{Endpoints, random_u64};
use convoy_common::config::{AgentConfig, SpotCloud};
use convoy_common::limits::MAX_LABELS;
use convoy_common::scheduling::{GPU_LABEL, SANDBOX_LABEL};
use convoy_inputs::Store;
use convoy_process::gpu_processes::DEFAULT_BUSY_MIB;
use convoy_process::{Spawner, nccl};
use convoy_proto::{PROTOCOL_VERSION, v1};

use crate::agent::Listeners;
use crate::arguments::RunAccess;
use crate::commands::{RendezvousTable, WatchedWorkers};
use crate::confinement::{Confinement, CredentialFiles};
use crate::folders::Folders;
use crate::gpus::{Gpus, PeerAccess};
use crate::interface::{interface_address, interface_name};
use crate::limits::{DiskHistories, NodeLimits};
use crate::preflight::Preflight;
use crate::sandbox::{NoSandbox, Sandboxes};
use crate::worker_process::{DataPlane, Standbys, WorkerContext};

pub(crate) struct Settings {
    /// The message with which the agent introduces itself whenever it connects to a coordinator.
    pub(crate) hello: v1::AgentHello,
    pub(crate) slots: u32,
    /// How long the coordinators may be unreachable.
    pub(crate) coordinator_timeout: Duration,
    /// How long to wait after SIGTERM for jobs to continue without this node's workers.
    pub(crate) drain_timeout: Duration,
    pub(crate) spot: Option<SpotCloud>,
    pub(crate) context: WorkerContext,
    pub(crate) listeners: Listeners,
    /// Whether the node offers its slots only after a *trial*, a test start of a worker, has
    /// passed.
    pub(crate) runs_trials: bool,
    pub(crate) gpu_busy_mib: u64,
    pub(crate) health_check: Option<String>,
    pub(crate) allow_chaos: bool,
}

impl Settings {
    /// Builds the settings and creates the work folder.
    ///
    /// # Errors
    /// If the credentials can't be read, unauthenticated peers would get access, the interface does
    /// not exist, or the folders can't be created.
    pub(crate) fn from_config(
        config: AgentConfig,
        spawner: Spawner,
        run_access: RunAccess,
    ) -> anyhow::Result<Self> {
        let identity = config
            .credentials
            .as_deref()
            .map(Identity::read_node)
            .transpose()?;
        let mut access = Access::open(config.cluster_key.as_deref(), config.insecure)?;
        if run_access.owner_only {
            access = access.restricted_to_owner();
        }
        // In an allocation (the nodes of one multi-node `convoy run`), the agent uses both its
        // certificate and the cluster key.
        let access = match (identity, access.key()) {
            (Some(identity), Some(key)) if run_access.in_allocation => {
                Access::Allocation(identity, key.clone())
            }
            (identity, _) => access.with_identity(identity),
        };
        let listen = match &config.interface {
            Some(interface) => interface_address(interface)?,
            None => config.listen_address(),
        };
        access.check_listen(listen)?;
        let advertised = config.advertised_address.unwrap_or(listen);
        let endpoints =
            Endpoints::new(config.coordinators.clone())?.with_credentials(access.credentials());
        let gpus = if config.gpus {
            if let Err(problem) = nccl::raise_locked_memory() {
                tracing::warn!("{problem}: {}", nccl::LOCKED_MEMORY_HINT);
            }
            Gpus::find(&config)?
        } else {
            Gpus::default()
        };
        // Validation ensures that `slots` or `gpus` is set.
        let slots = config.slots.unwrap_or_else(|| gpus.count());
        let mut context =
            worker_context(&config, slots, gpus, listen, advertised, endpoints, spawner)?;
        // Sandboxes are for the jobs of members (non-admin users). Only a node with a permanent
        // certificate gets such jobs, so a temporary node of `convoy run` needs none.
        let has_members = config.credentials.is_some() && !run_access.in_allocation;
        if has_members || context.sandboxes_all {
            context.sandboxes = Sandboxes::new(&config, &context.work_dir, &context.gpus);
        }
        if context.sandboxes_all
            && let Err(reason) = &context.sandboxes
        {
            anyhow::bail!("this node has no sandbox: {reason}");
        }
        Ok(Self {
            hello: hello(&config, &context, advertised),
            slots,
            coordinator_timeout: Duration::from_millis(config.coordinator_timeout_ms),
            drain_timeout: Duration::from_secs(config.drain_s),
            spot: config.spot,
            runs_trials: true,
            gpu_busy_mib: config.gpu_busy_mib.unwrap_or(DEFAULT_BUSY_MIB),
            health_check: config.health_check.clone(),
            allow_chaos: config.allow_chaos,
            listeners: Listeners::new(access, &config, SocketAddr::new(listen, config.copy_port)),
            context,
        })
    }
}

/// Warns about settings that are valid but currently have no effect on this host.
pub(crate) fn warn_of_ineffective(config: &AgentConfig, may_have_cgroups: bool) {
    let is_missing = |path: &&PathBuf| !path.to_string_lossy().contains("://") && !path.exists();
    for folder in config.member_folders.iter().filter(is_missing) {
        tracing::warn!(folder = %folder.display(), "member_folders names a folder that does not exist");
    }
    if config
        .member_variables
        .iter()
        .any(|name| name.contains('='))
    {
        tracing::warn!(
            "member_variables takes names, not NAME=VALUE entries: set the values in the agent's environment"
        );
    }
    let is_root = rustix::process::getuid().is_root();
    if config.worker_process_limit.is_some() && is_root && !may_have_cgroups {
        tracing::warn!("worker_process_limit needs --delegated-cgroup when the agent runs as root");
    }
}

/// Builds the message that describes this node and its capabilities to a coordinator.
fn hello(config: &AgentConfig, context: &WorkerContext, advertised: IpAddr) -> v1::AgentHello {
    let mut labels = config.all_labels();
    // Add the GPU model as a label, unless the configuration sets it or the labels are at their
    // limit.
    if let Some(model) = context.gpus.model()
        && labels.len() < MAX_LABELS
    {
        labels
            .entry(GPU_LABEL.to_owned())
            .or_insert_with(|| model.to_owned());
    }
    if context.sandboxes.is_ok() && labels.len() < MAX_LABELS {
        let (name, value) = SANDBOX_LABEL;
        labels.insert(name.to_owned(), value.to_owned());
    }
    v1::AgentHello {
        protocol_version: PROTOCOL_VERSION,
        build: env!("CARGO_PKG_VERSION").to_owned(),
        node_id: config.node_id.to_string(),
        incarnation: random_u64(),
        slots: context.limits.slots,
        advertised_host: advertised.to_string(),
        labels,
        worker_memory_bytes: config.worker_memory_limit_mib.map(|mib| mib << 20),
        allows_chaos: config.allow_chaos,
        // Set once the agent listens.
        copies_address: String::new(),
        withheld: None,
        // These are set once they have been loaded from disk.
        epoch: None,
        command_exits: None,
    }
}

fn worker_context(
    config: &AgentConfig,
    slots: u32,
    gpus: Gpus,
    listen: IpAddr,
    advertised: IpAddr,
    endpoints: Endpoints,
    spawner: Spawner,
) -> anyhow::Result<WorkerContext> {
    let work_dir = absolute(&config.work_dir)?;
    convoy_files::ensure_folder(&work_dir)?;
    let log_dir = config.log_dir.as_deref().map(absolute).transpose()?;
    if let Some(log_dir) = &log_dir {
        convoy_files::ensure_folder(log_dir)?;
    }
    let input_dir = config.input_dir.as_deref().map(absolute).transpose()?;
    let input_dir = input_dir.unwrap_or_else(|| default_input_dir(&work_dir));
    crate::migrations::protect_specs(&work_dir);
    // Non-admins may never access these paths, wherever they are.
    let private = [
        Some(&input_dir),
        log_dir.as_ref(),
        config.cluster_key.as_ref(),
        config.credentials.as_ref(),
    ];
    let private = private.into_iter().flatten().map(|path| absolute(path));
    let private = private.collect::<Result<_, _>>()?;
    // Workers may fall back to the cluster key only if the agent may.
    let has_fallback = endpoints.credentials().key().is_some();
    let worker_key = config.cluster_key.as_deref().filter(|_| has_fallback);
    Ok(WorkerContext {
        // `Settings::from_config` replaces this if the node needs sandboxes.
        sandboxes: Err(NoSandbox::NoMembers),
        sandboxes_all: std::env::var_os(convoy_session::SANDBOX_ALL_VARIABLE).is_some(),
        confinement: Confinement::new(&config.member_folders, work_dir.clone(), private)?
            .with_buckets(&config.member_buckets)?,
        credential_files: CredentialFiles::new(
            config.credentials.iter().chain(&config.cluster_key),
        ),
        store: Store::new(input_dir, config.input_limit_mb),
        spawner,
        spec_base_dir: work_dir.clone(),
        network_file: None,
        folders: Folders::new(work_dir.clone(), log_dir.clone()),
        work_dir,
        log_dir,
        endpoints,
        data_plane: DataPlane {
            listen,
            advertised,
            local_addresses: local_addresses(listen, advertised),
            ports: config.data_ports(),
            cluster_key: worker_key.map(absolute).transpose()?,
            insecure: config.insecure,
            relay: None,
        },
        worker_binary: config.worker_binary.as_deref().map(absolute).transpose()?,
        python: config.python.clone(),
        environments: config.environments.clone(),
        rendezvous: RendezvousTable::default(),
        watched: WatchedWorkers::default(),
        standbys: Standbys::default(),
        disk_histories: DiskHistories::default(),
        limits: NodeLimits::new(config, slots),
        memory_share_bytes: crate::memory::share_bytes(config.worker_memory_limit_mib, slots),
        cpus_per_slot: convoy_process::cpus_per_slot(slots),
        stop_grace: Duration::from_millis(config.stop_grace_ms),
        gpus,
        peer_access: PeerAccess::new(config.member_nvlink),
        preflight: Preflight::default(),
    })
}

fn default_input_dir(work_dir: &Path) -> PathBuf {
    // A hidden folder, since users' relative paths also start in the work folder.
    let hidden = || work_dir.join(convoy_cleanup::names::INPUTS_FOLDER);
    Store::folder_from_env().unwrap_or_else(hidden)
}

/// The addresses that this host must keep for its workers to be reachable: `listen`, and also
/// `advertised` unless that belongs to another host, such as a NAT gateway.
fn local_addresses(listen: IpAddr, advertised: IpAddr) -> Vec<IpAddr> {
    let is_second_local = advertised != listen && interface_name(advertised).is_some();
    let advertised = is_second_local.then_some(advertised);
    [listen].into_iter().chain(advertised).collect()
}

/// Makes `path` absolute, since paths passed to workers must not depend on the working directory.
fn absolute(path: &Path) -> anyhow::Result<PathBuf> {
    std::path::absolute(path).with_context(|| format!("{} is not a valid path", path.display()))
}
