//! Parses and validates the command line of a worker.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

use anyhow::{Context, bail};
use convoy_access::tls::Credentials;
use convoy_access::{Access, ClusterKey, Nonce, TOKEN_VARIABLE};
use convoy_client::Endpoints;
use convoy_common::ids::{ClusterEpoch, Incarnation, JobId, WorkerId, WorkerRef};
use convoy_common::limits::MAX_MESSAGE_BYTES;
use convoy_common::spec::JobSpec;

/// The flags with which an agent starts a worker.
#[derive(Debug, clap::Args)]
pub struct WorkerArguments {
    /// Coordinator addresses, as http://host:port,http://host:port; any one is enough to discover
    /// the others.
    #[arg(long, required = true)]
    coordinator: Option<Endpoints>,
    /// Ignore coordinators with a lower cluster epoch, since a recovered cluster has replaced
    /// theirs.
    #[arg(long, default_value_t = 0)]
    cluster_epoch: u64,
    /// The job's id.
    #[arg(long, required = true)]
    job: Option<String>,
    /// The worker's id within the job.
    #[arg(long, required = true)]
    worker_id: Option<u32>,
    /// The incarnation, which distinguishes successive processes of the same worker.
    #[arg(long, required = true)]
    incarnation: Option<u64>,
    /// The job spec as JSON.
    #[arg(long, required = true)]
    spec_file: Option<PathBuf>,
    /// The address that other workers reach this one at.
    #[arg(long, default_value = "127.0.0.1")]
    advertised_host: IpAddr,
    /// The address to listen on for other workers; defaults to the advertised host.
    #[arg(long)]
    listen_host: Option<IpAddr>,
    /// First and last port to listen on, FIRST-LAST; otherwise any free one.
    #[arg(long, value_parser = parse_ports)]
    data_ports: Option<RangeInclusive<u16>>,
    /// File with the cluster's key, which coordinators and other workers must know too.
    #[arg(long)]
    cluster_key: Option<PathBuf>,
    /// Accept connections from any worker, without a cluster key.
    #[arg(long, conflicts_with = "cluster_key")]
    insecure: bool,
    /// The agent's relay for chaos testing, which then carries all of this worker's traffic.
    #[arg(long)]
    relay: Option<SocketAddr>,
    /// Compute on the first GPUs in CUDA_VISIBLE_DEVICES instead of on CPUs.
    #[arg(long)]
    pub gpu: bool,
    /// Exit when the process with this pid dies.
    #[arg(long)]
    pub parent_pid: Option<u32>,
}

/// The configuration of a worker in a job.
pub(crate) struct WorkerConfig {
    /// Includes the worker's credentials, if any.
    pub(crate) coordinators: Endpoints,
    pub(crate) me: WorkerRef,
    pub(crate) spec: JobSpec,
    /// The address to which other workers connect.
    pub(crate) advertised_host: IpAddr,
    /// The address on which to listen for the ring: the all-reduce connections between workers.
    pub(crate) listen_host: IpAddr,
    /// The ports on which the ring may listen; 0 means any.
    pub(crate) data_ports: RangeInclusive<u16>,
    pub(crate) access: Access,
    /// The agent's chaos relay, if any, for all inbound and outbound connections.
    pub(crate) relay: Option<SocketAddr>,
}

impl WorkerArguments {
    /// `token` is the value of [`TOKEN_VARIABLE`].
    ///
    /// # Errors
    /// If an id is malformed, or the spec or the cluster key can't be read.
    pub(crate) fn config(self, token: Option<String>) -> anyhow::Result<WorkerConfig> {
        let (Some(coordinator), Some(job), Some(worker), Some(incarnation), Some(spec_file)) = (
            self.coordinator,
            self.job,
            self.worker_id,
            self.incarnation,
            self.spec_file,
        ) else {
            unreachable!("clap requires all of these from a worker of a job");
        };
        let me = WorkerRef {
            job: JobId::try_from(job)?,
            worker: WorkerId(worker),
            incarnation: Incarnation(incarnation),
        };
        let access = Access::open(self.cluster_key.as_deref(), self.insecure)?;
        let (access, credentials) = access_and_credentials(access, token)?;
        let mut coordinators = coordinator.with_credentials(credentials);
        coordinators.raise_epoch(ClusterEpoch(self.cluster_epoch));
        let mut listen_host = self.listen_host.unwrap_or(self.advertised_host);
        if let Some(relay) = self.relay {
            coordinators = coordinators.with_relay(relay);
            // Peers connect only through the relay.
            listen_host = relay.ip();
        }
        Ok(WorkerConfig {
            coordinators,
            me,
            spec: read_spec(&spec_file)?,
            advertised_host: self.advertised_host,
            listen_host,
            data_ports: self.data_ports.unwrap_or(0..=0),
            access,
            relay: self.relay,
        })
    }
}

/// Returns the access policy for the ring and the credentials for the coordinators. A worker with
/// only a token uses a random key, which admits no peer, until it receives its job's key.
fn access_and_credentials(
    access: Access,
    token: Option<String>,
) -> anyhow::Result<(Access, Credentials)> {
    let credentials = access.credentials();
    let Some(token) = token.filter(|token| !token.is_empty()) else {
        return Ok((access, credentials));
    };
    let key = access
        .key()
        .cloned()
        .unwrap_or(ClusterKey::derive(&Nonce::fresh()?.0));
    Ok((
        Access::Keyed(key),
        credentials.with_token(token.parse().context(TOKEN_VARIABLE)?),
    ))
}

fn parse_ports(text: &str) -> Result<RangeInclusive<u16>, String> {
    let error = || format!("{text:?} is not a valid port range: write it as 7800-7863");
    let (first, last) = text.split_once('-').ok_or_else(error)?;
    let parsed = (first.parse::<u16>(), last.parse::<u16>());
    match parsed {
        (Ok(first), Ok(last)) if 0 < first && first <= last => Ok(first..=last),
        (Ok(_) | Err(_), Ok(_) | Err(_)) => Err(error()),
    }
}

/// Reads a job spec that is stored as JSON.
pub fn read_spec(path: &Path) -> anyhow::Result<JobSpec> {
    let bytes = std::fs::metadata(path)
        .with_context(|| format!("cannot read the job spec {}", path.display()))?
        .len();
    // The message limit applies: the JSON arrived in a message, and is longer than the user's TOML.
    if bytes > MAX_MESSAGE_BYTES as u64 {
        bail!(
            "the job spec {} has {bytes} bytes, which exceeds the limit of {MAX_MESSAGE_BYTES}",
            path.display()
        );
    }
    let text = std::fs::read_to_string(path)
        .with_context(|| format!("cannot read the job spec {}", path.display()))?;
    JobSpec::from_json(&text)
        .with_context(|| format!("the job spec {} is not valid", path.display()))
}
