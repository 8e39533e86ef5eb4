//! A coordinator as a process of its own.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use convoy_access::Access;
use convoy_access::tls::Authority;
use convoy_common::config::CoordinatorConfig;
use convoy_coordinator::{CertificateSettings, Coordinator, CoordinatorSettings, backup, recovery};
use convoy_process::listen_for_shutdown;
use convoy_telemetry::LogTarget;
use tokio::sync::mpsc;

/// Thousands of small values a second come and go: a tenth faster than the C library's.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Coordinates jobs, alone or as one of several, until SIGTERM or Ctrl-C.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// Its configuration, a TOML file; relative paths in it start from its folder.
    #[arg(long)]
    config: PathBuf,
    /// Check the configuration and its credentials, and end.
    #[arg(long)]
    check: bool,
    /// The first start of a new cluster: say it once, for each of its coordinators, and never again. A coordinator that lost
    /// its data must not take part in a second beginning of its cluster.
    #[arg(long)]
    create_cluster: bool,
    /// After the loss of a majority: fill the empty `data_dir` from a backup file, or from the data folder of a stopped
    /// coordinator, and end. Do it on one host only; the result is a new cluster of one.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["check", "create_cluster"])]
    recover_from: Option<PathBuf>,
    /// Let chaos tests kill, pause and cut off this coordinator, and pass faults on to nodes; as `allow_chaos` of the file.
    #[arg(long)]
    allow_chaos: bool,
}

fn main() -> ExitCode {
    match run(&Arguments::parse()) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            convoy_output::eprint_line(format_args!("error: {error:#}"));
            convoy_documents::exit_code(&error)
        }
    }
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    convoy_telemetry::init(&LogTarget::Stderr, convoy_coordinator::LOG_FILTER)?;
    convoy_process::check_timeouts()?;
    // Every agent and worker of the cluster holds a connection.
    if let Err(error) = convoy_process::raise_open_files() {
        tracing::warn!(%error, "the limit of open files stays as it is");
    }
    let mut config: CoordinatorConfig = convoy_documents::read(&arguments.config)?;
    config.allow_chaos |= arguments.allow_chaos;
    // Before the key is read: the packaged unit provides it only while it runs.
    if let Some(source) = &arguments.recover_from {
        return recover(&config, source);
    }
    let authority = config
        .credentials
        .as_deref()
        .map(Authority::read)
        .transpose()?;
    let identity =
        authority.map(|authority| CertificateSettings::from_file(&config).identity(authority));
    let access = Access::open(config.cluster_key.as_deref(), config.insecure)?
        .with_identity(identity.transpose()?);
    recovery::check_name(&config)?;
    if arguments.check {
        access.check_listen(config.listen.ip())?;
        convoy_output::print_line("the configuration is valid");
        return Ok(());
    }
    let settings = CoordinatorSettings::from_file(&config, access, arguments.create_cluster);
    // For signals; the coordinator has a thread of its own.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the runtime")?;
    runtime.block_on(async {
        let (told, mut ends) = mpsc::unbounded_channel();
        let tell = move |request| {
            // It may be ending already.
            let _ = told.send(request);
        };
        listen_for_shutdown(tell).context("cannot listen for signals")?;
        let coordinator = Coordinator::start(settings).await?;
        ends.recv().await;
        coordinator.shutdown().await;
        Ok(())
    })
}

fn recover(config: &CoordinatorConfig, source: &Path) -> anyhow::Result<()> {
    let recovery::Recovered { name, cluster } = recovery::recover(config, source)?;
    convoy_output::print_line(format_args!(
        "recovered {} into {}, as a new cluster whose only coordinator is {}\n\
         put this line into its configuration, and into that of each coordinator that joins it; then start it as usual:\n\
         cluster = {name:?}",
        backup::contents(&cluster),
        config.data_dir.display(),
        config.id
    ));
    Ok(())
}
