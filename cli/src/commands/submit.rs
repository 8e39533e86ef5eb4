//! `convoy submit`: submits a job to a running cluster.

mod bucket;

use std::ops::ControlFlow;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use convoy_cli::failure::{UsageError, diagnose, emit};
use convoy_cli::growth;
use convoy_cli::inputs::InputUploader;
use convoy_cli::{spec_file, starting_weights};
use convoy_client::JobsClient;
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::inputs::InputKind;
use convoy_common::job_kind::JobKind;
use convoy_common::spec::{DataFiles, JobSpec, PORTING_HINT};
use convoy_data::{DataSource, Files};
use convoy_network::NetworkFile;
use convoy_output::eprint_line;

use super::block_on;
use super::exec::CommandSubmission;
use super::submission::{Wait, check_range, submit_job};
use super::track::background::Exporter;
use crate::arguments::SubmitArguments;
use crate::job_locator::{JobLocator, is_unreachable};
use crate::shards::{self, ShardContext, TargetWorkers};

/// Validates the spec as far as is possible locally, uploads the inputs that only this machine has,
/// submits the job and prints its id. With `--wait`, follows the job.
pub(crate) fn submit(arguments: &SubmitArguments) -> anyhow::Result<ExitCode> {
    let locator = JobLocator::cluster(&arguments.coordinators);
    let spec = arguments.spec.read_any(&locator)?;
    match spec.kind() {
        JobKind::Training => submit_training(arguments),
        JobKind::Command(_) => submit_command(arguments, spec),
    }
}

fn submit_training(arguments: &SubmitArguments) -> anyhow::Result<ExitCode> {
    let exporter = arguments.track.map(Exporter::for_cluster);
    exporter.iter().try_for_each(Exporter::check)?;
    let result = submit_with(arguments, exporter.as_ref());
    if let Some(exporter) = exporter.filter(|_| arguments.wait) {
        exporter.finish();
    }
    result.map_err(|error| {
        if error.downcast_ref().is_some_and(is_unreachable) {
            let hint = "to train on this machine, use `convoy run`";
            return diagnose(&error).hint(hint).into();
        }
        error
    })
}

fn submit_command(arguments: &SubmitArguments, spec: JobSpec) -> anyhow::Result<ExitCode> {
    if arguments.track.is_some() || arguments.resume_or_start {
        let headline = "--track and --resume-or-start are not supported for a plain command";
        let diagnostic = Diagnostic::error(Code::WRONG_JOB_KIND, headline)
            .hint("omit these flags")
            .hint(PORTING_HINT);
        return Err(UsageError(diagnostic).into());
    }
    let submission = CommandSubmission {
        spec,
        folder: &arguments.spec.folder()?,
        workers: arguments.workers,
        request: arguments.scheduling.request()?,
        is_detached: !arguments.wait,
        subcommand: None,
    };
    block_on(submission.submit(JobsClient::new(arguments.coordinators.caller()?)))
}

fn submit_with(
    arguments: &SubmitArguments,
    exporter: Option<&Exporter>,
) -> anyhow::Result<ExitCode> {
    let started = Instant::now();
    let mut spec = arguments
        .spec
        .read(&JobLocator::cluster(&arguments.coordinators))?;
    let job = format!("{}{}", growth::ANY_JOB, arguments.coordinators.repeated());
    growth::check_workers(&spec, arguments.workers.max, &job)?;
    check_range(&spec, arguments.workers)?;
    let warning = arguments.spec.ranking_warning(&[])?;
    warning.iter().for_each(emit);
    let mut request = arguments.scheduling.request()?;
    starting_weights::check_built_in_metric(&spec, &spec.model)?;
    let folder = arguments.spec.folder()?;
    check_local_network(&spec, &folder)?;
    let jobs = JobsClient::new(arguments.coordinators.caller()?);
    block_on(async {
        let uploader = InputUploader {
            caller: jobs.caller(),
            folder: &folder,
            always_uploads: arguments.upload,
            prefers_nodes: arguments.use_node_files,
            plain: arguments.plain,
            print_line: &|line| eprint_line(line),
        };
        // `prepare_inputs` rewrites the spec for its uploads. Local checks need the original paths.
        let original_spec = spec.clone();
        let upload = uploader.prepare_inputs(&mut spec).await?;
        if upload.needs_sandbox {
            request.require_sandbox();
        }
        let prepared = bucket::prepare(arguments, &jobs, &spec, &original_spec, exporter);
        let lineage = match prepared.await? {
            ControlFlow::Continue(lineage) => lineage,
            ControlFlow::Break(code) => return Ok(code),
        };
        let is_uploaded = spec.inputs.contains_key(&InputKind::Data);
        check_local_data(original_spec, &folder, is_uploaded)?;
        let workers = TargetWorkers {
            count: arguments.workers.max,
            on_gpus: upload.has_gpus,
        };
        let shard_context = ShardContext {
            samples: None,
            uses_batch_statistics: upload.uses_batch_statistics,
        };
        let warning = shards::warning(&spec, shard_context, workers);
        warning.iter().for_each(emit);
        let style = arguments.output_style();
        let wait = arguments.wait.then_some(Wait { style, started });
        submit_job(
            &jobs,
            spec.to_json()?,
            arguments.workers,
            request,
            wait,
            lineage,
            exporter,
        )
        .await
    })
}

/// Whether all of the spec's data is in files on this machine. With `accepts_any_folder`, the data
/// folder only has to exist. Otherwise a folder that exists on every machine, such as `.`, must
/// also contain data.
pub(super) fn has_local_data(spec: &JobSpec, folder: &Path, accepts_any_folder: bool) -> bool {
    let Some(source) = DataSource::new(spec, folder) else {
        return false;
    };
    let missing = match accepts_any_folder {
        true => source.missing_path(),
        false => source.missing_on_node(),
    };
    missing.is_none() && spec_file::download_store(spec).is_none()
}

/// Inspects the data, if this machine has it, and prints any notes. An error is fatal only for
/// uploaded data; otherwise the nodes may have different files.
fn check_local_data(mut spec: JobSpec, folder: &Path, is_uploaded: bool) -> anyhow::Result<()> {
    if !(has_local_data(&spec, folder, is_uploaded)
        && matches!(spec.data_files(), Some(DataFiles::Images(_))))
    {
        return Ok(());
    }
    spec.resolve_paths(folder);
    let Ok(task) = convoy_network::model_task(&spec.model) else {
        return Ok(());
    };
    let data = spec_file::data_table(&spec)?;
    match spec_file::inspect_data(
        &Files::default(),
        data,
        spec.model.classes,
        task.as_ref(),
        true, // is_new
    ) {
        Ok((_, notes)) => notes.iter().for_each(emit),
        Err(error) if is_uploaded => return Err(error),
        Err(error) => warn_about_this_machine(&error),
    }
    Ok(())
}

/// A network file that can't be read here is left to the upload and to the nodes.
fn check_local_network(spec: &JobSpec, folder: &Path) -> anyhow::Result<()> {
    let path = spec.model.file.as_ref().map(|file| folder.join(file));
    match path.and_then(|path| NetworkFile::open(&path).ok()) {
        Some(file) => starting_weights::check_memory_format(spec, &file),
        None => Ok(()),
    }
}

/// Reports an error that the nodes may not have, since their files and credentials may differ.
fn warn_about_this_machine(error: &anyhow::Error) {
    let mut warning = diagnose(error).with_severity(Severity::Warning);
    warning.headline.insert_str(0, "on this machine, ");
    emit(&warning);
}
