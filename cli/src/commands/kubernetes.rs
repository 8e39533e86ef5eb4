//! `convoy kubernetes`: completes the configuration of a pod of the Helm chart, and becomes its
//! coordinator or agent.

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
use convoy_output::eprint_line;
use tokio::time::{Instant, sleep};

use super::block_on;
use crate::arguments::KubernetesCommand;

const RETRY_PERIOD: Duration = Duration::from_millis(500);
/// For a reason to wait that stays the same.
const NOTICE_PERIOD: Duration = Duration::from_secs(60);

pub(crate) fn kubernetes(command: &KubernetesCommand) -> anyhow::Result<ExitCode> {
    match command {
        KubernetesCommand::Coordinator(pod) => {
            start("convoy-coordinator", coordinator::prepare(pod))
        }
        KubernetesCommand::Agent(pod) => start("convoy-agent", agent::prepare(pod)),
        KubernetesCommand::Recover { dir } => recovery::receive(dir).map(|()| ExitCode::SUCCESS),
    }
}

/// Replaces this process with `program`, once `prepare` has returned its configuration file.
fn start(
    program: &str,
    prepare: impl Future<Output = anyhow::Result<PathBuf>>,
) -> anyhow::Result<ExitCode> {
    let prepared = block_on(async {
        // The first process of a container gets only the signals that it handles.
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

/// Tries until it works, and says why it does not. Pods start in any order, and one that ended
/// instead would be started again only after up to five minutes.
async fn retry<T>(mut attempt: impl AsyncFnMut() -> anyhow::Result<T>) -> T {
    let (mut said, mut next_notice) = (String::new(), Instant::now());
    loop {
        let reason = match attempt().await {
            Ok(value) => return value,
            Err(error) => format!("{error:#}"),
        };
        if reason != said || Instant::now() >= next_notice {
            eprint_line(format_args!("waiting: {reason}"));
            (said, next_notice) = (reason, Instant::now() + NOTICE_PERIOD);
        }
        sleep(RETRY_PERIOD).await;
    }
}
