//! `convoy kubernetes`: the entry point of the Helm chart's pods. Completes the pod's
//! configuration, then execs the coordinator or agent.

mod agent;
mod coordinator;
mod recovery;
mod secret;

use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitCode};
use std::time::Duration;

use anyhow::Context;
use convoy_cli::Interrupts;
use convoy_cli::failure::error_text;
use convoy_output::eprint_line;
use tokio::time::{Instant, sleep};

use super::block_on;
use crate::arguments::KubernetesCommand;

const RETRY_PERIOD: Duration = Duration::from_millis(500);
/// How often an unchanged reason for waiting is printed again.
const NOTICE_PERIOD: Duration = Duration::from_secs(60);

pub(crate) fn kubernetes(command: &KubernetesCommand) -> anyhow::Result<ExitCode> {
    match command {
        KubernetesCommand::Coordinator(pod) => {
            start("convoy-coordinator", coordinator::prepare(pod))
        }
        KubernetesCommand::Agent(pod) => start("convoy-agent", agent::prepare(pod)),
        KubernetesCommand::UpdateSecret { dir, secret } => {
            block_on(coordinator::update_secret(dir, secret)).map(|()| ExitCode::SUCCESS)
        }
        KubernetesCommand::Recover { dir } => recovery::receive(dir).map(|()| ExitCode::SUCCESS),
    }
}

/// Replaces this process with `program`, once `prepare` has returned its configuration file.
fn start(
    program: &str,
    prepare: impl Future<Output = anyhow::Result<PathBuf>>,
) -> anyhow::Result<ExitCode> {
    let prepared = block_on(async {
        // The kernel delivers a signal to a container's first process only if that process handles
        // it. Without these handlers, the pod could not be stopped while it waits.
        let mut interrupts = Interrupts::listen()?;
        tokio::select! {
            prepared = prepare => prepared.map(Ok),
            interrupt = interrupts.next() => Ok(Err(interrupt)),
        }
    })?;
    let config = match prepared {
        Ok(prepared) => prepared,
        Err(interrupt) => return Ok(ExitCode::from(interrupt.exit_code())),
    };
    let binary = convoy_process::sibling_binary(program)?;
    let error = Command::new(&binary).arg("--config").arg(config).exec();
    Err(error).with_context(|| format!("cannot start {}", binary.display()))
}

/// Retries until `attempt` succeeds, printing its errors. Pods start in any order, and exiting
/// instead would incur a restart backoff of up to five minutes.
async fn retry<T>(mut attempt: impl AsyncFnMut() -> anyhow::Result<T>) -> T {
    let (mut last_reason, mut next_notice) = (String::new(), Instant::now());
    loop {
        let reason = match attempt().await {
            Ok(value) => return value,
            Err(error) => error_text(&error),
        };
        if reason != last_reason || Instant::now() >= next_notice {
            eprint_line(format_args!("waiting: {reason}"));
            (last_reason, next_notice) = (reason, Instant::now() + NOTICE_PERIOD);
        }
        sleep(RETRY_PERIOD).await;
    }
}
