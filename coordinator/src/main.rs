//! The `convoy-coordinator` binary: runs a standalone coordinator, checks its configuration or
//! recovers a cluster.

use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::Context;
use clap::Parser;
use convoy_access::Access;
use convoy_access::tls::Authority;
use convoy_common::config::{ConfigErrors, CoordinatorConfig};
use convoy_common::diagnostic::Diagnostic;
use convoy_common::panics::EXIT_PANIC;
use convoy_coordinator::{CertificateSettings, Coordinator, CoordinatorSettings, backup, recovery};
use convoy_process::listen_for_shutdown;
use convoy_telemetry::LogTarget;
use tokio::sync::mpsc;

/// About 10% faster than the C library's allocator on the coordinator's many small allocations.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

/// Coordinates jobs, alone or as one of several, until SIGTERM or Ctrl-C.
#[derive(Debug, Parser)]
#[command(version)]
struct Arguments {
    /// The TOML configuration file. Relative paths in it are resolved against its folder.
    #[arg(long)]
    config: PathBuf,
    /// Check the configuration and its credentials, then exit.
    #[arg(long)]
    check: bool,
    /// Bootstrap a new cluster. Pass this only on the very first start of each of its coordinators:
    /// a coordinator that lost its data must not bootstrap the cluster again.
    #[arg(long)]
    create_cluster: bool,
    /// Recover from the loss of a majority: fill the empty `data_dir` from a backup file or a
    /// stopped coordinator's data folder, then exit. Run this on one host only; it creates a new
    /// cluster with one coordinator.
    #[arg(long, value_name = "PATH", conflicts_with_all = ["check", "create_cluster"])]
    recover_from: Option<PathBuf>,
    /// Let chaos tests kill, pause and isolate this coordinator, and forward faults to nodes. Same
    /// as `allow_chaos` in the configuration.
    #[arg(long)]
    allow_chaos: bool,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    let Ok(result) = std::panic::catch_unwind(|| run(&arguments)) else {
        // The panic hook has printed the message and its place.
        convoy_output::eprint_line(Diagnostic::bug("the coordinator panicked").render());
        return ExitCode::from(EXIT_PANIC);
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            convoy_output::eprint_line(match error.downcast_ref::<ConfigErrors>() {
                Some(errors) => errors.render(),
                None => Diagnostic::from_error(error.as_ref()).render(),
            });
            convoy_toml_files::exit_code(&error)
        }
    }
}

fn run(arguments: &Arguments) -> anyhow::Result<()> {
    convoy_telemetry::init(&LogTarget::Stderr, convoy_coordinator::LOG_FILTER)?;
    convoy_process::check_timeouts()?;
    // Every agent and worker holds a connection, so a large cluster needs many file descriptors.
    if let Err(error) = convoy_process::raise_open_files() {
        tracing::warn!(%error, "failed to raise the limit of open files");
    }
    let mut config: CoordinatorConfig = convoy_toml_files::read(&arguments.config)?;
    config.allow_chaos |= arguments.allow_chaos;
    // Recover before reading the cluster key: the packaged systemd unit provides the key only while
    // it runs.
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
    convoy_coordinator::check_webhook_files(&config.webhooks)?;
    if arguments.check {
        access.check_listen(config.listen.ip())?;
        convoy_output::print_line("the configuration is valid");
        return Ok(());
    }
    let settings = CoordinatorSettings::from_file(&config, access, arguments.create_cluster);
    // This runtime only waits for signals; the coordinator has its own thread.
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()
        .context("cannot start the coordinator's async runtime")?;
    runtime.block_on(async {
        let (signal_sender, mut signals) = mpsc::unbounded_channel();
        let on_signal = move |request| {
            // The receiver is gone if the process is already exiting.
            let _ = signal_sender.send(request);
        };
        listen_for_shutdown(on_signal).context("cannot listen for signals")?;
        let coordinator = Coordinator::start(settings).await?;
        signals.recv().await;
        coordinator.shutdown().await;
        Ok(())
    })
}

fn recover(config: &CoordinatorConfig, source: &Path) -> anyhow::Result<()> {
    let recovery::Recovered { name, cluster } = recovery::recover(config, source)?;
    convoy_output::print_line(format_args!(
        "recovered {} into {}, as a new cluster whose only coordinator is {}\nadd this line to \
         the configuration of this coordinator and of any that join later, then start the \
         coordinator as usual:\ncluster = {name:?}",
        backup::summarize_state(&cluster),
        config.data_dir.display(),
        config.id
    ));
    Ok(())
}
