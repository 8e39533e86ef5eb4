//! The worker's `replay` mode, in which it recomputes steps of a job for the CLI. It serves
//! [`convoy_replay::protocol`] on its standard input and output.

mod hangs;

use std::fs::File;
use std::io::stdout;
use std::os::fd::AsFd;
use std::path::PathBuf;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use anyhow::Context;
use convoy_common::spec::JobSpec;
use convoy_data::stream::WaitCheck;
use convoy_engine::EngineLoader;
use convoy_replay::protocol::{Reply, Request};

use crate::session::loading::open_files;
use crate::training_thread::replay::Replay;
use crate::{diagnose_error, json_lines, read_spec};
use hangs::{HangWatch, Task};

/// The flags with which a command starts a worker that computes steps again.
#[derive(Clone, Debug, clap::Args)]
pub struct ReplayArguments {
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

/// Answers requests on this thread until the input ends or one fails. If one hangs, another thread
/// reports its failure, and the command then kills this process.
///
/// # Errors
/// If the replies can't be written.
pub fn serve_replay(arguments: &ReplayArguments, loader: &dyn EngineLoader) -> anyhow::Result<()> {
    let replies = File::from(stdout().as_fd().try_clone_to_owned()?);
    // Redirect stdout to stderr, so that a script's output can't get mixed into the replies.
    rustix::stdio::dup2_stdout(std::io::stderr()).context("cannot redirect the output")?;
    let send = |reply: &Reply| json_lines::send_to(&mut &replies, reply);
    match serve(arguments, loader, &send) {
        Ok(()) => Ok(()),
        Err(error) => send(&Reply::Failed(diagnose_error(&error).to_string())),
    }
}

type SendReply<'a> = &'a (dyn Fn(&Reply) -> anyhow::Result<()> + Sync);

fn serve(
    arguments: &ReplayArguments,
    loader: &dyn EngineLoader,
    send: SendReply<'_>,
) -> anyhow::Result<()> {
    /// Ends the watching thread, even after a panic.
    struct Serving<'a>(&'a HangWatch);
    impl Drop for Serving<'_> {
        fn drop(&mut self) {
            self.0.start_task(Task::Ended);
        }
    }

    let spec = read_spec(&arguments.spec_file)?;
    let watch = HangWatch::new(&spec);
    thread::scope(|scope| {
        let _serving = Serving(&watch);
        let report_hang = || {
            if let Some(hang) = watch.wait(loader) {
                // An error means that the command has ended, and this process ends with it.
                let _ = send(&Reply::Failed(hang.to_string()));
            }
        };
        let watchdog = thread::Builder::new().name("watchdog".to_owned());
        watchdog
            .spawn_scoped(scope, report_hang)
            .context("cannot start the thread that watches for hangs")?;
        answer_requests(spec, loader, &watch, send)
    })
}

fn answer_requests(
    spec: JobSpec,
    loader: &dyn EngineLoader,
    watch: &HangWatch,
    send: SendReply<'_>,
) -> anyhow::Result<()> {
    let files = open_files(&spec, Arc::clone(&watch.progress))?;
    // As in a job, waiting for the store of streamed data counts as progress.
    let progress = Arc::clone(&watch.progress);
    let wait_check: Arc<WaitCheck> = Arc::new(move |store_wait: Option<Duration>| {
        if store_wait.is_some() {
            progress.tick();
        }
        Ok(())
    });
    files.set_wait_check(&wait_check);
    let mut replay = Replay::load(spec, &files, loader, Arc::clone(&watch.progress))?;
    let mut send_step = |reply: &Reply| {
        if let Reply::Stepped { step, .. } = reply {
            watch.set_step(*step);
        }
        send(reply)
    };
    let mut reply = Reply::Loaded(replay.describe_job());
    loop {
        watch.start_task(Task::Waiting);
        send(&reply)?;
        let Some(request) = json_lines::receive::<Request>()? else {
            return Ok(());
        };
        watch.start_task(Task::for_request(&request));
        if let Request::Restore { step, .. } = &request {
            watch.set_step(*step);
        }
        reply = replay.answer(request, &mut send_step)?;
    }
}
