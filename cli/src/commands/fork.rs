//! `convoy fork`: starts a new job from the full training state of a checkpoint.
//!
//! The state is written to a file that becomes `model.init`, so it is uploaded and stored like any
//! starting weights. The checkpoint of the *parent* (the job that is forked) may be deleted
//! afterwards.

mod author;
mod batches;
mod changes;

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::Instant;

use anyhow::{Context, ensure};
use clap::Parser;
use convoy_checkpoint::write_weights;
use convoy_cli::audit::{audit_ledger, verdict};
use convoy_cli::failure::{UsageError, diagnose, emit};
use convoy_cli::growth::fork_flags;
use convoy_cli::inputs::InputUploader;
use convoy_cli::settings::{parse_spec, spec_text};
use convoy_client::{AccountsClient, JobsClient};
use convoy_common::accounts::Role;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::inputs::InputKind;
use convoy_common::ledger::{Audit, Ledger};
use convoy_common::sample_plan::SamplePlan;
use convoy_common::spec::{ForkSpec, JobSpec, WeightsSource};
use convoy_output::eprint_line;

use self::batches::Batches;
use super::block_on;
use super::resubmit::{check_permission, check_uploads, original_request};
use super::submission::{Wait, check_range, submit_job};
use crate::arguments::{ForkArguments, RunArguments};
use crate::checkpoints::{Checkpoint, from_job};
use crate::job_code;
use crate::job_locator::{JobSource, LocatedJob, needs_steps};

enum NextAction {
    Exit(ExitCode),
    Run(Box<RunArguments>),
}

pub(crate) fn fork(arguments: &ForkArguments) -> anyhow::Result<ExitCode> {
    let start = async |parent: &LocatedJob| start(arguments, parent).await;
    match block_on(
        arguments
            .locator
            .with_source(&arguments.job, needs_steps(start)),
    )? {
        NextAction::Exit(code) => Ok(code),
        NextAction::Run(mut run) => super::run::run(&mut run),
    }
}

async fn start(arguments: &ForkArguments, parent: &LocatedJob) -> anyhow::Result<NextAction> {
    // The parent is a local run, so the fork trains on this machine.
    if let (Some(spec), Some(work_dir)) = (parent.local_spec().await?, &parent.work_dir) {
        return prepare_run(arguments, parent, spec, work_dir).await;
    }
    // The cluster that gets the fork. For a job in a bucket, `runs_dir` is `None` if the user
    // selected a cluster, and otherwise the fork trains on this machine.
    let jobs = match (&arguments.job, arguments.locator.runs_dir()) {
        (JobSource::Id(_), _) => parent.jobs.clone(),
        (JobSource::Bucket(address), None) => {
            let caller = arguments.locator.coordinators.caller()?;
            let has_users = caller.endpoints().credentials().fingerprint().is_some();
            if has_users && !arguments.as_admin {
                let identity = AccountsClient::new(caller.clone()).identify().await?;
                ensure!(
                    identity.role != Some(Role::Admin),
                    Diagnostic::error(
                        Code::ACCESS_DENIED,
                        format!("the spec in {address} would run with your rights as an admin")
                    )
                    .hint("add --as-admin if you trust everyone who can write to that location")
                );
            }
            JobsClient::new(caller)
        }
        (JobSource::Bucket(_), Some(work_dir)) => {
            let mut spec = JobSpec::from_json(&parent.jobs.spec(&parent.id).await?.spec_json)?;
            spec.inputs.clear();
            spec.resolve_paths(&std::env::current_dir()?);
            return prepare_run(arguments, parent, spec, work_dir).await;
        }
    };
    submit(arguments, parent, &jobs).await.map(NextAction::Exit)
}

/// Prepares a local run. Writes the spec and state beside the parent's checkpoints, where they stay
/// for `--resume`.
async fn prepare_run(
    arguments: &ForkArguments,
    parent: &LocatedJob,
    mut spec: JobSpec,
    work_dir: &Path,
) -> anyhow::Result<NextAction> {
    // `true` is `has_new_code`: a local fork always takes a fresh copy of the script's folder.
    let checkpoint = prepare_fork(arguments, parent, &mut spec, true).await?;
    let folder = spec
        .checkpoints
        .folder
        .join(format!("{}.fork-{}", parent.id, checkpoint.manifest.step));
    convoy_files::ensure_folder(&folder)?;
    write_initial_state(&checkpoint, &folder, &mut spec)?;
    let file = folder.join("job.toml");
    if arguments.resume.is_some() {
        keep_recorded_code(&file, &mut spec);
    }
    let text = spec_text(&spec)?;
    // The spec may have secrets in `[env]`.
    convoy_files::replace_private(&file, |file| file.write_all(text.as_bytes()))?;
    if spec.python.is_some() && arguments.resume.is_none() {
        eprint_line(format_args!(
            "fork: continues {checkpoint}, using the current code in the script's folder"
        ));
    }
    let parent_workers = parent.jobs.spec(&parent.id).await?.workers;
    let workers = arguments.workers.map_or(parent_workers, |range| range.max);
    let mut argv: Vec<OsString> = vec![
        "run".into(),
        file.into(),
        "--work-dir".into(),
        work_dir.into(),
    ];
    argv.push(format!("--workers={workers}").into());
    argv.extend(arguments.gpus.then(|| "--gpus".into()));
    argv.extend(arguments.share_gpus.then(|| "--share-gpus".into()));
    argv.extend(arguments.plain.then(|| "--plain".into()));
    argv.extend(arguments.verbose.then(|| "--verbose".into()));
    let mut run = RunArguments::try_parse_from(argv)?;
    run.spec.settings = arguments.spares.added_to(&arguments.settings);
    run.no_finish = arguments.no_finish;
    run.options.resume.clone_from(&arguments.resume);
    run.options.python.clone_from(&arguments.python);
    Ok(NextAction::Run(run.into()))
}

/// Copies `fork.earlier_code` from the spec that the fork was started with. A run resumes only with
/// an identical spec, and older releases did not write that key.
fn keep_recorded_code(file: &Path, spec: &mut JobSpec) {
    let bytes = std::fs::read(file).unwrap_or_default();
    let recorded = parse_spec(&bytes, "job.toml", &[]).ok();
    if let (Some(recorded), Some(fork)) = (recorded.and_then(|spec| spec.fork), &mut spec.fork) {
        fork.earlier_code = recorded.earlier_code;
    }
}

async fn submit(
    arguments: &ForkArguments,
    parent: &LocatedJob,
    jobs: &JobsClient,
) -> anyhow::Result<ExitCode> {
    let id = &parent.id;
    if arguments.gpus || arguments.resume.is_some() || arguments.python.is_some() {
        let message = format!(
            "job {id} belongs to a cluster, but --gpus, --python and --resume only apply to local runs"
        );
        return Err(UsageError::new(message).into());
    }
    let submitted = parent.jobs.spec(id).await?;
    let mut spec = JobSpec::from_masked_json(&submitted.spec_json)?;
    let masked_spec = submitted.is_masked.then_some(&spec);
    check_permission(&parent.jobs, id, masked_spec, arguments.as_admin)
        .await
        .with_context(|| format!("job {id} can only be forked by users who can resubmit it"))?;
    if let JobSource::Bucket(_) = arguments.job {
        // This cluster lacks the parent's uploads, so look for the inputs relative to the current
        // folder.
        // Only the inputs' paths are made absolute; the output folders are put back afterwards.
        let outputs = (spec.checkpoints.clone(), spec.logging.clone());
        spec.inputs.clear();
        spec.resolve_paths(&std::env::current_dir()?);
        (spec.checkpoints, spec.logging) = outputs;
    } else {
        // Uploaded data and code are reused; the weights and graph come from the checkpoint.
        spec.inputs.retain(|kind, _| match kind {
            InputKind::Data => true,
            InputKind::Network => spec.python.is_some() && arguments.code.is_none(),
            InputKind::Weights => false,
        });
        check_uploads(jobs, id, &spec)
            .await
            .context("the original job's files can't be reused")?;
    }
    // A script's code is stored as the input of kind `Network`.
    let has_new_code = !spec.inputs.contains_key(&InputKind::Network);
    let checkpoint = prepare_fork(arguments, parent, &mut spec, has_new_code).await?;
    let folder = tempfile::tempdir().context("cannot create a temporary folder")?;
    write_initial_state(&checkpoint, folder.path(), &mut spec)?;
    // The overrides are applied to the spec's text, which omits `inputs`, so copy those back.
    let mut fork = JobSpec {
        inputs: spec.inputs.clone(),
        ..apply_overrides(&spec, arguments)?
    };
    let (parent_workers, mut request) = original_request(&submitted)?;
    let workers = arguments.workers.unwrap_or(parent_workers);
    check_range(&fork, workers)?;
    let uploader = InputUploader {
        caller: jobs.caller(),
        folder: folder.path(),
        always_uploads: false,
        prefers_nodes: true,
        plain: arguments.plain,
        print_line: &|line| eprint_line(line),
    };
    if uploader.prepare_inputs(&mut fork).await?.needs_sandbox {
        request.require_sandbox();
    }
    drop(folder);
    eprint_line(format_args!("fork: continues {checkpoint}"));
    let (style, started) = (arguments.output_style(), Instant::now());
    let wait = arguments.wait.then_some(Wait { style, started });
    submit_job(jobs, fork.to_json()?, workers, request, wait, None, None).await
}

/// Validates the overrides, checks and audits the parent, records the fork point and the code
/// history in `spec`, and returns the checkpoint. `has_new_code` says that the fork takes a fresh
/// copy of the script's folder.
async fn prepare_fork(
    arguments: &ForkArguments,
    parent: &LocatedJob,
    spec: &mut JobSpec,
    has_new_code: bool,
) -> anyhow::Result<Checkpoint> {
    if let Some(folder) = &arguments.code {
        job_code::replace(spec, folder)?;
    }
    // `spec` stays the parent's spec, and `fork` is a copy with the overrides, for the checks. The
    // overrides are applied again when the fork is started.
    let fork = apply_overrides(spec, arguments)?;
    changes::check(spec, &fork)?;
    batches::check_sampler(spec, &fork)?;
    check_workers(arguments, spec, &fork)?;
    let checkpoint = read_checkpoint(parent, arguments).await?;
    author::check(arguments, parent, spec, &checkpoint).await?;
    let (ledger, audit) = audit_ledger(parent.jobs.ledger(&parent.id).await?)?;
    ensure!(
        audit.is_clean(),
        "job {} can't be forked: {}",
        parent.id,
        verdict(&ledger, &audit)
    );
    let started_epochs = checkpoint.manifest.step.0.div_ceil(audit.steps_per_epoch);
    changes::check_freeze_epochs(spec, &fork, started_epochs)?;
    let point = fork_point(arguments, parent, spec, &ledger, &audit, &checkpoint)?;
    batches::mixture_warning(spec, &fork).iter().for_each(emit);
    // `fork.earlier_code` is set only if the code has changed.
    let has_changed_before = spec.fork.iter().any(|fork| !fork.earlier_code.is_empty());
    let mut earlier_code = Vec::new();
    if spec.python.is_some() && (has_new_code || has_changed_before) {
        earlier_code = job_code::history(&parent.view, spec.fork.as_ref());
    }
    if let Some(change) = point.own_change() {
        for code in &mut earlier_code {
            code.first_step = change.convert(code.first_step - 1) + 1;
        }
    }
    spec.fork = Some(ForkSpec {
        earlier_code,
        ..point
    });
    Ok(checkpoint)
}

async fn read_checkpoint(
    parent: &LocatedJob,
    arguments: &ForkArguments,
) -> anyhow::Result<Checkpoint> {
    let result = from_job::read(parent, arguments.choice, |_| Ok(())).await;
    match result {
        Err(error) if parent.view.checkpoints.is_empty() => {
            let hint = "to train with your changes from the start, put them in the spec and start \
                        a new job";
            Err(diagnose(&error).hint(hint).into())
        }
        result => result,
    }
}

/// Checks and announces where the fork begins, and returns that without its `earlier_code`. If
/// `spec` trains by steps, converts them to the fork's batches.
fn fork_point(
    arguments: &ForkArguments,
    parent: &LocatedJob,
    spec: &mut JobSpec,
    ledger: &Ledger,
    audit: &Audit,
    checkpoint: &Checkpoint,
) -> anyhow::Result<ForkSpec> {
    let (original, parent_plan, manifest) = (spec.clone(), ledger.plan()?, &checkpoint.manifest);
    let (resized, samples) = apply_overrides(spec, arguments)?.plan_for_fork(ledger.samples)?;
    let (old_steps, new_steps) = (parent_plan.pass.steps(), resized.pass.steps());
    spec.training.scale_steps(old_steps, new_steps);
    let mut fork = apply_overrides(spec, arguments)?;
    let fork_plan = SamplePlan::from_spec(&fork, samples)?;
    let batches = Batches {
        parent_id: &parent.id,
        parent: &original,
        parent_plan,
        fork: &fork,
        fork_plan,
    };
    let change = batches.change_at(manifest.step.0);
    let checkpoints = parent.view.checkpoints.iter().map(|other| other.step);
    let messages = change
        .as_ref()
        .map(|own| batches.describe(own, checkpoints));
    let step = change.as_ref().map_or(manifest.step.0, |own| own.new_step);
    if manifest.is_final {
        let has_steps_left = step < fork_plan.total_steps();
        changes::check_finished_parent(&original, &fork, manifest.step.0, audit, has_steps_left)
            .map_err(|mut error| {
                error.0.headline.insert_str(0, &format!("{checkpoint} "));
                error
            })?;
    }
    let inherited = original
        .fork
        .into_iter()
        .flat_map(|fork| fork.batch_changes);
    let point = ForkSpec {
        job: parent.id.to_string(),
        step,
        proven_epochs: (audit.proven_epochs + audit.inexact_epochs).min(manifest.epoch.0),
        samples,
        steps_per_epoch: fork_plan.steps_per_epoch(),
        earlier_code: Vec::new(),
        batch_changes: inherited.chain(change).collect(),
    };
    fork.fork = Some(point.clone());
    fork.check_fork(samples, point.steps_per_epoch)
        .map_err(|error| UsageError(error.diagnostic()))?;
    messages.iter().flatten().for_each(emit);
    Ok(point)
}

/// Checks `--workers`, and names the settings that would allow more.
fn check_workers(
    arguments: &ForkArguments,
    parent: &JobSpec,
    fork: &JobSpec,
) -> Result<(), UsageError> {
    let Some(workers) = arguments.workers.map(|range| range.max) else {
        return Ok(());
    };
    fork.check_workers(workers).map_err(|error| {
        let is_too_many = workers > fork.elastic.max_workers;
        let flags = fork_flags(parent, workers).filter(|_| is_too_many);
        let hint = flags.map(|flags| format!("for that many, fork with {flags}"));
        UsageError(error.diagnostic().hints(hint))
    })
}

fn apply_overrides(spec: &JobSpec, arguments: &ForkArguments) -> anyhow::Result<JobSpec> {
    let name = match &arguments.job {
        JobSource::Id(id) => format!("the spec of {id}"),
        JobSource::Bucket(address) => format!("the spec in {address}"),
    };
    let settings = arguments.spares.added_to(&arguments.settings);
    parse_spec(spec_text(spec)?.as_bytes(), &name, &settings)
}

/// Writes the files that the fork starts from into `folder`, and points `spec` at them.
fn write_initial_state(
    checkpoint: &Checkpoint,
    folder: &Path,
    spec: &mut JobSpec,
) -> anyhow::Result<()> {
    let metadata = checkpoint.stored.fork_metadata(&checkpoint.manifest);
    let state = PathBuf::from("state.safetensors");
    write_weights(
        &folder.join(&state),
        &metadata,
        &Vec::from_iter(checkpoint.stored.tensors("")),
    )?;
    spec.model.init = Some(WeightsSource::File(state));
    if let Some(network) = &mut spec.model.file {
        // An exported model also serves as a network file.
        *network = "network.safetensors".into();
        checkpoint.export(&folder.join(network), true)?;
    }
    Ok(())
}
