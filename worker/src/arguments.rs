//! The command line, parsed once into what can't be wrong.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::PathBuf;

use anyhow::{Context, bail};
use clap::{Parser, Subcommand};
use convoy_access::tls::Credentials;
use convoy_access::{Access, ClusterKey, Nonce, TOKEN_VARIABLE};
use convoy_client::Endpoints;
use convoy_common::ids::{ClusterEpoch, Incarnation, JobId, WorkerId, WorkerRef};
use convoy_common::limits::MAX_MESSAGE_BYTES;
use convoy_common::spec::JobSpec;
use convoy_torch::DeviceType;

use crate::bench::BenchCommand;
use crate::predict::PredictArguments;

/// One worker of a job. Agents start it; by hand it is of little use.
#[derive(Debug, Parser)]
#[command(
    version,
    subcommand_negates_reqs = true,
    args_conflicts_with_subcommands = true
)]
pub(crate) struct Arguments {
    #[command(subcommand)]
    hidden: Option<HiddenCommand>,
    /// Check that this program can run here, print what it was built for as one line of JSON, and end.
    #[arg(long)]
    check: bool,
    /// Where the coordinators are, http://host:port,http://host:port; any of them leads to the others.
    #[arg(long, required_unless_present = "check")]
    coordinator: Option<Endpoints>,
    /// Coordinators of a lower epoch are ignored: their cluster was replaced by a recovered one.
    #[arg(long, default_value_t = 0)]
    cluster_epoch: u64,
    /// The job to work for.
    #[arg(long, required_unless_present = "check")]
    job: Option<String>,
    /// The place in the job.
    #[arg(long, required_unless_present = "check")]
    worker_id: Option<u32>,
    /// Which life of that place this process is.
    #[arg(long, required_unless_present = "check")]
    incarnation: Option<u64>,
    /// The job spec as JSON.
    #[arg(long, required_unless_present = "check")]
    spec_file: Option<PathBuf>,
    /// The address that other workers reach this one at.
    #[arg(long, default_value = "127.0.0.1")]
    advertised_host: IpAddr,
    /// The address to listen on for other workers; otherwise the one that they reach it at.
    #[arg(long)]
    listen_host: Option<IpAddr>,
    /// First and last port to listen on, FIRST-LAST; otherwise any free one.
    #[arg(long, value_parser = ports)]
    data_ports: Option<RangeInclusive<u16>>,
    /// File with the cluster's key, which coordinators and other workers must know too.
    #[arg(long)]
    cluster_key: Option<PathBuf>,
    /// Let every worker in that reaches this one, without a cluster key.
    #[arg(long, conflicts_with = "cluster_key")]
    insecure: bool,
    /// The agent's relay, through which everything passes between this worker and others; where the agent allows chaos.
    #[arg(long)]
    relay: Option<SocketAddr>,
    /// Compute on the first GPUs that CUDA_VISIBLE_DEVICES shows; otherwise on processors.
    #[arg(long)]
    gpu: bool,
    /// The process that must outlive this one.
    #[arg(long)]
    parent_pid: Option<u32>,
}

/// What other programs of Convoy start.
#[derive(Clone, Debug, Subcommand)]
pub(crate) enum HiddenCommand {
    #[command(flatten)]
    Bench(BenchCommand),
    /// Classify images.
    #[command(hide = true)]
    Predict(PredictArguments),
    /// Estimate the memory of a job.
    #[command(hide = true)]
    Estimate,
}

/// What to do.
pub(crate) enum Mode {
    /// Print what the program was built for, and what it finds.
    Check(DeviceType),
    /// Do turns for a benchmark.
    Bench(BenchCommand),
    /// Classify images.
    Predict(PredictArguments),
    /// Estimate the memory of a job.
    Estimate,
    /// Work for a job.
    Work(Box<Work>),
}

/// All that a worker starts from.
pub(crate) struct Work {
    /// With its credentials, if it has any.
    pub(crate) coordinators: Endpoints,
    pub(crate) me: WorkerRef,
    pub(crate) spec: JobSpec,
    /// Where other workers are told to connect to.
    pub(crate) advertised_host: IpAddr,
    /// Where the ring listens.
    pub(crate) listen_host: IpAddr,
    /// On which ports; 0 means any.
    pub(crate) data_ports: RangeInclusive<u16>,
    pub(crate) access: Access,
    pub(crate) processor: DeviceType,
    /// Through which it reaches others and is reached, if that is not done without.
    pub(crate) relay: Option<SocketAddr>,
}

impl Arguments {
    /// The process that must outlive this one, whatever this one does.
    pub(crate) fn parent_pid(&self) -> Option<u32> {
        match &self.hidden {
            Some(HiddenCommand::Bench(bench)) => bench.member().parent_pid,
            Some(HiddenCommand::Predict(predict)) => predict.parent_pid,
            Some(HiddenCommand::Estimate) | None => self.parent_pid,
        }
    }

    /// # Errors
    /// If an id is malformed, or the spec or the cluster key can't be read.
    pub(crate) fn mode(self) -> anyhow::Result<Mode> {
        match self.hidden {
            Some(HiddenCommand::Bench(bench)) => return Ok(Mode::Bench(bench)),
            Some(HiddenCommand::Predict(predict)) => return Ok(Mode::Predict(predict)),
            Some(HiddenCommand::Estimate) => return Ok(Mode::Estimate),
            None => {}
        }
        let processor = if self.gpu {
            DeviceType::Gpu
        } else {
            DeviceType::Cpu
        };
        let (Some(coordinator), Some(job), Some(worker), Some(incarnation), Some(spec_file)) = (
            self.coordinator,
            self.job,
            self.worker_id,
            self.incarnation,
            self.spec_file,
        ) else {
            return Ok(Mode::Check(processor));
        };
        let me = WorkerRef {
            job: JobId::try_from(job)?,
            worker: WorkerId(worker),
            incarnation: Incarnation(incarnation),
        };
        let (access, credentials) =
            with_token(Access::open(self.cluster_key.as_deref(), self.insecure)?)?;
        let mut coordinators = coordinator.with_credentials(credentials);
        coordinators.raise_epoch(ClusterEpoch(self.cluster_epoch));
        let mut listen_host = self.listen_host.unwrap_or(self.advertised_host);
        if let Some(relay) = self.relay {
            coordinators = coordinators.with_relay(relay);
            // Others come by the relay alone.
            listen_host = relay.ip();
        }
        Ok(Mode::Work(Box::new(Work {
            coordinators,
            me,
            spec: read_spec(&spec_file)?,
            advertised_host: self.advertised_host,
            listen_host,
            data_ports: self.data_ports.unwrap_or(0..=0),
            access,
            processor,
            relay: self.relay,
        })))
    }
}

/// What guards the ring, and what is shown to coordinators. A worker with only a token lets nobody
/// into its ring until it is sent the key of its job.
fn with_token(access: Access) -> anyhow::Result<(Access, Credentials)> {
    let credentials = access.credentials();
    let Some(token) = std::env::var(TOKEN_VARIABLE)
        .ok()
        .filter(|token| !token.is_empty())
    else {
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

fn ports(text: &str) -> Result<RangeInclusive<u16>, String> {
    let wanted = || format!("{text:?} is no range of ports: write it as 7800-7863");
    let (first, last) = text.split_once('-').ok_or_else(wanted)?;
    let parsed = (first.parse::<u16>(), last.parse::<u16>());
    match parsed {
        (Ok(first), Ok(last)) if 0 < first && first <= last => Ok(first..=last),
        (Ok(_) | Err(_), Ok(_) | Err(_)) => Err(wanted()),
    }
}

fn read_spec(path: &PathBuf) -> anyhow::Result<JobSpec> {
    let bytes = std::fs::metadata(path)
        .with_context(|| format!("cannot read the job spec {}", path.display()))?
        .len();
    // As JSON it came in a message, and is longer than the TOML that someone wrote.
    if bytes > MAX_MESSAGE_BYTES as u64 {
        bail!(
            "the job spec {} has {bytes} bytes, at most {MAX_MESSAGE_BYTES} are read",
            path.display()
        );
    }
    let text = std::fs::read_to_string(path)
        .with_context(|| format!("cannot read the job spec {}", path.display()))?;
    JobSpec::from_json(&text)
        .with_context(|| format!("the job spec {} is not valid", path.display()))
}
