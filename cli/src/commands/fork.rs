//! `convoy fork`: a new job that begins with the whole state of a checkpoint.
//!
//! That state becomes the file of `model.init`, and so travels and is pinned as any starting weights
//! are. The parent's checkpoint may be deleted afterwards.

mod changes;

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, ensure};
use clap::Parser;
use convoy_checkpoint::write_weights;
use convoy_cli::Interrupts;
use convoy_cli::audit::{audit_ledger, verdict};
use convoy_cli::failure::UsageError;
use convoy_cli::inputs::InputUploader;
use convoy_cli::settings::{parse_spec, spec_text};
use convoy_client::JobsClient;
use convoy_common::inputs::InputKind;
use convoy_common::limits::MAX_SLOTS;
use convoy_common::scheduling::{JobRequest, WorkerRange};
use convoy_common::spec::{ForkSpec, JobSpec, WeightsSource, check_message_size};
use convoy_output::{eprint_line, print_line};

use super::block_on;
use super::queue::{check_range, warn_if_too_large};
use super::resubmit::{check_complete, check_rights, check_uploads};
use crate::arguments::{ForkArguments, RunArguments};
use crate::checkpoints::{Checkpoint, of_job};
use crate::job_place::FoundJob;

enum Next {
    Exit(ExitCode),
    Run(Box<RunArguments>),
}

pub(crate) fn fork(arguments: &ForkArguments) -> anyhow::Result<ExitCode> {
    let start = async |parent: &FoundJob| match (parent.local_spec().await?, &parent.work_dir) {
        (Some(spec), Some(work_dir)) => prepare_run(arguments, parent, spec, work_dir).await,
        (None, _) | (_, None) => submit(arguments, parent).await.map(Next::Exit),
    };
    match block_on(arguments.place.with_job(&arguments.job, start))? {
        Next::Exit(code) => Ok(code),
        Next::Run(run) => crate::run::run(&run),
    }
}

/// Writes spec and state beside the parent's checkpoints, where they stay for `--resume`.
async fn prepare_run(
    arguments: &ForkArguments,
    parent: &FoundJob,
    mut spec: JobSpec,
    work_dir: &Path,
) -> anyhow::Result<Next> {
    let checkpoint = begin(arguments, parent, &mut spec).await?;
    let folder = spec
        .checkpoints
        .folder
        .join(format!("{}.fork-{}", parent.id, checkpoint.manifest.step));
    convoy_files::ensure_folder(&folder)?;
    write_start(&checkpoint, &folder, &mut spec)?;
    let (file, text) = (folder.join("job.toml"), spec_text(&spec)?);
    // It may have secrets in `[env]`.
    convoy_files::replace_private(&file, |file| file.write_all(text.as_bytes()))?;
    let usual = parent.jobs.spec(&parent.id).await?.workers;
    let workers = arguments.workers.map_or(usual, |range| range.max);
    let mut words: Vec<OsString> = vec![
        "run".into(),
        file.into(),
        "--work-dir".into(),
        work_dir.into(),
    ];
    words.push(format!("--workers={workers}").into());
    words.extend(
        arguments
            .settings
            .iter()
            .map(|one| format!("--set={one}").into()),
    );
    let flags = [("--gpus", arguments.gpus), ("--plain", arguments.plain)];
    words.extend(
        flags
            .iter()
            .filter(|(_, is_set)| *is_set)
            .map(|(flag, _)| flag.into()),
    );
    let resume = arguments.resume.clone();
    Ok(Next::Run(
        RunArguments {
            resume,
            ..RunArguments::try_parse_from(words)?
        }
        .into(),
    ))
}

async fn submit(arguments: &ForkArguments, parent: &FoundJob) -> anyhow::Result<ExitCode> {
    let FoundJob { id, jobs, .. } = parent;
    if arguments.gpus || arguments.resume.is_some() {
        let why = format!(
            "job {id} is one of a cluster, and --gpus and --resume are for runs of this machine"
        );
        return Err(UsageError(why).into());
    }
    let submitted = jobs.spec(id).await?;
    let mut spec = JobSpec::from_masked_json(&submitted.spec_json)?;
    let as_resubmit = || format!("job {id} can be forked by those who can resubmit it");
    if submitted.is_masked {
        check_complete(id, &spec).with_context(as_resubmit)?;
    }
    if !arguments.as_admin {
        check_rights(jobs, jobs.caller().clone(), id)
            .await
            .with_context(as_resubmit)?;
    }
    spec.inputs.retain(|kind, _| *kind == InputKind::Data);
    check_uploads(jobs, id, &spec)
        .await
        .context("a fork needs its parent's data: upload them again, and then fork")?;
    let checkpoint = begin(arguments, parent, &mut spec).await?;
    let folder = tempfile::tempdir().context("there is no room for the checkpoint")?;
    write_start(&checkpoint, folder.path(), &mut spec)?;
    let mut fork = JobSpec {
        inputs: spec.inputs.clone(),
        ..changed(&spec, arguments)?
    };
    let mut request = convoy_client::parse_request(submitted.request)?;
    let usual = WorkerRange {
        min: request.min_workers,
        max: submitted.workers,
    };
    let workers = arguments.workers.unwrap_or(usual);
    request.min_workers = workers.min;
    check_range(&fork, workers)?;
    let shipping = InputUploader {
        caller: jobs.caller(),
        folder: folder.path(),
        always_uploads: false,
        plain: arguments.plain,
        print_line: &|line| eprint_line(line),
    };
    shipping.prepare_inputs(&mut fork).await?;
    drop(folder);
    let spec_json = fork.to_json()?;
    check_message_size(&spec_json, workers.max.min(MAX_SLOTS))?;
    eprint_line(format_args!("fork: continues {checkpoint}"));
    hand_over(arguments, jobs, spec_json, workers.max, &request).await
}

async fn hand_over(
    arguments: &ForkArguments,
    jobs: &JobsClient,
    spec_json: String,
    workers: u32,
    request: &JobRequest,
) -> anyhow::Result<ExitCode> {
    let started = Instant::now();
    let interrupts = arguments.wait.then(Interrupts::listen).transpose()?;
    let job = jobs.submit_with(spec_json, workers, request).await?;
    print_line(&job);
    warn_if_too_large(jobs, &job).await;
    let Some(interrupts) = interrupts else {
        return Ok(ExitCode::SUCCESS);
    };
    super::submit::follow(jobs.clone(), job, interrupts, arguments.plain, started).await
}

/// Checks the changes and the parent's past, records that past in `spec`, and reads the checkpoint.
async fn begin(
    arguments: &ForkArguments,
    parent: &FoundJob,
    spec: &mut JobSpec,
) -> anyhow::Result<Checkpoint> {
    let fork = changed(spec, arguments)?;
    changes::check(spec, &fork)?;
    let checkpoint = of_job::read(parent, arguments.choice, |_| Ok(())).await?;
    let (ledger, audit) = audit_ledger(parent.jobs.ledger(&parent.id).await?)?;
    ensure!(
        audit.is_clean(),
        "job {} can't be forked: {}",
        parent.id,
        verdict(&ledger, &audit)
    );
    let begun = checkpoint.manifest.step.0.div_ceil(audit.steps_per_epoch);
    changes::check_thaw(spec, &fork, begun)?;
    let (before, after) = (&spec.training, &fork.training);
    let ended_early = begun < before.epochs.into();
    let goes_on = begun < after.epochs.into() && (!ended_early || after.patience > before.patience);
    if checkpoint.manifest.is_final && before.patience.is_some() && !goes_on {
        let key = if ended_early { "patience" } else { "epochs" };
        return Err(UsageError(format!(
            "{checkpoint} has nothing left to train: raise training.{key} with --set"
        ))
        .into());
    }
    spec.fork = Some(ForkSpec {
        job: parent.id.to_string(),
        step: checkpoint.manifest.step.0,
        proven_epochs: audit.proven_epochs.min(checkpoint.manifest.epoch.0),
        samples: ledger.samples,
        steps_per_epoch: audit.steps_per_epoch,
    });
    let fork = JobSpec {
        fork: spec.fork.clone(),
        ..fork
    };
    fork.check_fork(ledger.samples, audit.steps_per_epoch)
        .map_err(|error| UsageError(error.to_string()))?;
    Ok(checkpoint)
}

fn changed(spec: &JobSpec, arguments: &ForkArguments) -> anyhow::Result<JobSpec> {
    let name = format!("the spec of {}", arguments.job);
    parse_spec(spec_text(spec)?.as_bytes(), &name, &arguments.settings)
}

/// Writes the files that the fork starts from into `folder`, and names them in `spec`.
fn write_start(checkpoint: &Checkpoint, folder: &Path, spec: &mut JobSpec) -> anyhow::Result<()> {
    let manifest = &checkpoint.manifest;
    let metadata = BTreeMap::from([
        ("job".to_owned(), manifest.job.to_string()),
        ("step".to_owned(), manifest.step.to_string()),
    ]);
    let state = PathBuf::from("state.safetensors");
    write_weights(
        &folder.join(&state),
        &metadata,
        &Vec::from_iter(checkpoint.stored.tensors("")),
    )?;
    spec.model.init = Some(WeightsSource::File(state));
    if let Some(network) = &mut spec.model.file {
        // A model's file is a network file too.
        *network = "network.safetensors".into();
        checkpoint.export(&folder.join(network), true)?;
    }
    Ok(())
}
