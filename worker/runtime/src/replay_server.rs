//! The worker's `replay` mode, in which it recomputes steps of a job for the CLI. It serves
//! [`convoy_replay::protocol`] on its standard input and output.

use std::fs::File;
use std::io::stdout;
use std::os::fd::AsFd;
use std::path::PathBuf;

use anyhow::Context;
use convoy_common::ids::{Incarnation, JobId, WorkerId, WorkerRef};
use convoy_engine::EngineLoader;
use convoy_replay::protocol::Reply;

use crate::replica::replay::Replay;
use crate::session::loading::open_files;
use crate::{json_lines, read_spec};

/// The flags with which a command starts a worker that computes steps again.
#[derive(Clone, Debug, clap::Args)]
pub struct ReplayArguments {
    /// The job's id.
    #[arg(long)]
    job: String,
    /// The job spec as JSON.
    #[arg(long)]
    spec_file: PathBuf,
    /// Compute on the first GPUs in CUDA_VISIBLE_DEVICES instead of on CPUs.
    #[arg(long)]
    pub gpu: bool,
    /// Exit when the process with this pid dies.
    #[arg(long)]
    pub parent_pid: Option<u32>,
}

/// Answers requests on this thread until the input ends or one fails.
///
/// # Errors
/// If the replies can't be written.
pub fn serve_replay(arguments: &ReplayArguments, loader: &dyn EngineLoader) -> anyhow::Result<()> {
    let mut replies = File::from(stdout().as_fd().try_clone_to_owned()?);
    // Redirect stdout to stderr, so that a script's output can't get mixed into the replies.
    rustix::stdio::dup2_stdout(std::io::stderr()).context("cannot redirect the output")?;
    let mut send = |reply: &Reply| json_lines::send_to(&mut replies, reply);
    match serve(arguments, loader, &mut send) {
        Ok(()) => Ok(()),
        Err(error) => send(&Reply::Failed(format!("{error:#}"))),
    }
}

fn serve(
    arguments: &ReplayArguments,
    loader: &dyn EngineLoader,
    send: &mut dyn FnMut(&Reply) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let spec = read_spec(&arguments.spec_file)?;
    let files = open_files(&spec, std::sync::Arc::default())?;
    let me = WorkerRef {
        job: JobId::try_from(arguments.job.clone())?,
        worker: WorkerId(0),
        incarnation: Incarnation(0),
    };
    let mut replay = Replay::load(spec, &files, me, loader)?;
    send(&Reply::Loaded(replay.describe_job()))?;
    while let Some(request) = json_lines::receive()? {
        let reply = replay.answer(request, send)?;
        send(&reply)?;
    }
    Ok(())
}
