//! `convoy new train.py`: checks a Python script by test-running it, and generates a job spec for
//! it. The check may report spec keys that the script needs, and is then repeated with those keys.

use std::path::Path;
use std::process::ExitCode;

use anyhow::{bail, ensure};
use convoy_cli::failure::{diagnose, emit};
use convoy_cli::settings::{edited_text, has_key};
use convoy_cli::spec_file::Workload;
use convoy_common::best::RankingMetric;
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::limits::MAX_DATA_SHARDS;
use convoy_common::sample_plan::SamplePlan;
use convoy_common::script::ScriptReport;
use convoy_common::spec::{JobSpec, check_message_size};
use convoy_launch::run::has_rest_of_script;
use convoy_output::print_line;

use super::chosen_keys::{BATCH, BEST_BY, DATA_SHARDS, MAIN, is_given, resize_to_shards};
use super::script_template::{Template, ranking_lines};
use super::{
    exists_error, job_name_and_spec_path, next_steps, path_in_spec, project, quote_path, raw_data,
    required_keys, write_new,
};
use crate::arguments::NewArguments;
use crate::commands::spec::describe_length;
use crate::ranking;
use crate::script_check::{self, ScriptCheck};
use crate::shards::TargetWorkers;

/// Checks the script, writes its spec and prints the next steps.
pub(super) fn new(arguments: &NewArguments) -> anyhow::Result<ExitCode> {
    let script = &arguments.folder;
    let (name, out) = job_name_and_spec_path(arguments.out.as_deref(), &script.with_extension(""));
    check_paths(script, &out)?;
    let (workers, data_shards) = workers_and_shards(arguments);
    let mut template = Template::new(name, arguments, &out, data_shards)?;
    let estimate = add_data(&mut template, arguments, &out)?;
    let draft = first_draft(&mut template, arguments, &out)?;
    draft.check_workers(workers.count)?;
    let mut check = ScriptCheck::start(&draft, arguments.python.as_deref(), arguments.gpus)?;
    let checked = choose_keys(&mut template, &mut check, arguments, &out);
    template.chosen.print();
    let (draft, mut report) = checked.map_err(|error| with_hints(error, &template, &draft))?;
    required_keys::check(&template, &report, arguments)?;
    script_check::print_report(&draft, &report);
    let splits = describe_data(&draft, estimate, &mut report)?;
    let text = final_text(template, &draft, &mut report, arguments)?;
    let spec = JobSpec::parse(&text, &out.display().to_string())?;
    let plan = SamplePlan::from_spec(&spec, report.train_samples)?;
    check_final_spec(&spec, &report, workers)?;
    // A batch that is meant for a GPU may not fit into this machine's memory.
    if check.uses_gpu() == arguments.gpus {
        check_final_batch(&mut check, draft, &spec)?;
    }
    drop(check);
    shard_note(&spec, arguments).iter().for_each(emit);
    script_check::print_findings(&report);
    ranking::print(&spec, &text, &report.metrics);
    let batch = spec.training.global_batch;
    write_new(&out, &text)?;
    print_line(format_args!(
        "wrote {}: {splits} samples; {} with a global batch of {batch}",
        out.display(),
        describe_length(&spec, &plan),
    ));
    print_line(next_steps(&out, &spec, Some(workers), arguments));
    print_trainer_steps(&out, &spec, report.refusal);
    Ok(ExitCode::SUCCESS)
}

/// Comes before the check of the script, which can take minutes.
fn check_paths(script: &Path, out: &Path) -> anyhow::Result<()> {
    if !script.is_file() {
        let headline = format!("there is no file {}", script.display());
        let error = Diagnostic::error(Code::FILE_NOT_FOUND, headline);
        bail!(error.hint("check the script's path, which starts at the current folder"));
    }
    ensure!(!out.exists(), exists_error(out));
    convoy_cli::result_file::check("--out", out)?;
    Ok(())
}

/// Adds the data of `--data` to `template`. Returns the estimated sizes of its images, if only a
/// sample of them was read.
fn add_data(
    template: &mut Template,
    arguments: &NewArguments,
    out: &Path,
) -> anyhow::Result<Option<Workload>> {
    let Some(data) = &arguments.data else {
        return Ok(None);
    };
    let data_in_spec = path_in_spec(data, out)?;
    if raw_data::is_decoded_by_script(arguments) {
        let keys = raw_data::keys(data, &data_in_spec, arguments)?;
        template.chosen.add(keys);
        return Ok(None);
    }
    if let Some(note) = raw_data::unused_decode_note(arguments) {
        emit(&note);
    }
    let workload = template.add_data(&data_in_spec, arguments, out)?;
    Ok(workload.is_sampled.then_some(workload))
}

/// Describes the splits. If the check has read only a part of the data, also gives `report` the
/// estimated number of training samples.
fn describe_data(
    draft: &JobSpec,
    estimate: Option<Workload>,
    report: &mut ScriptReport,
) -> anyhow::Result<String> {
    if draft.has_decode() {
        let data = convoy_cli::raw_data::check(draft)?;
        report.train_samples = data.train_samples;
        let splits = data.describe_splits(report);
        report.warnings.extend(data.warnings);
        return Ok(splits);
    }
    let Some(estimate) = estimate else {
        return Ok(script_check::describe_splits(draft, report));
    };
    report.train_samples = estimate.train_samples;
    Ok(estimate.describe_splits())
}

/// The number of data shards that `--set` chooses. An invalid one is reported when the spec is
/// parsed.
fn given_shards(arguments: &NewArguments) -> Option<u32> {
    let mut settings = arguments.settings.iter();
    let setting = settings.rfind(|setting| setting.key() == DATA_SHARDS)?;
    let shards = setting.value().parse().ok();
    shards.filter(|shards| (1..=MAX_DATA_SHARDS).contains(shards))
}

/// Each worker gets one data shard, unless `--set` chooses their number. More than one would change
/// the training, so that is never the default.
fn workers_and_shards(arguments: &NewArguments) -> (TargetWorkers, u32) {
    let requested = arguments.workers.map(|range| range.max);
    let shards = given_shards(arguments).or(requested).unwrap_or(1);
    let workers = TargetWorkers {
        count: requested.unwrap_or(1),
        on_gpus: arguments.gpus,
    };
    (workers, shards)
}

/// Adds the script's project and its proposed packages to `template`.
fn first_draft(
    template: &mut Template,
    arguments: &NewArguments,
    out: &Path,
) -> anyhow::Result<JobSpec> {
    let mut draft = template.draft(arguments, out)?;
    let has_project = draft.python.as_ref().is_some_and(|it| it.project.is_some());
    if !has_project && project::is_current_folder(&draft)? {
        template.project = Some(quote_path(&path_in_spec(Path::new("."), out)?)?);
        draft = template.draft(arguments, out)?;
    }
    template.packages_table = super::packages::propose(&draft)?;
    Ok(draft)
}

/// Repeats the check, each time adding the spec keys that the script asked for, until it asks for
/// no more. Returns the draft that passed.
fn choose_keys(
    template: &mut Template,
    check: &mut ScriptCheck,
    arguments: &NewArguments,
    out: &Path,
) -> anyhow::Result<(JobSpec, ScriptReport)> {
    loop {
        let open_keys = template.chosen.open_keys(&arguments.settings);
        let draft = template.draft(arguments, out)?;
        let mut report = check.run(&draft, &open_keys)?;
        // Accept only keys that are still open. Each round then closes at least one key, and only
        // `python.main` and `python.form` open others again, so the loop ends whatever the script
        // reports.
        let needed = &mut report.needed_keys;
        needed.retain(|key, _| open_keys.contains(&key.as_str()));
        if needed.is_empty() {
            return Ok((draft, report));
        }
        if let Some(shards) = given_shards(arguments) {
            resize_to_shards(needed, shards);
        }
        template.chosen.add(report.needed_keys);
    }
}

/// Adds the hints that depend on what `convoy new` has chosen to the error of a check.
fn with_hints(error: anyhow::Error, template: &Template, draft: &JobSpec) -> anyhow::Error {
    let error = project::with_hint(error, draft);
    let Some(python) = &draft.python else {
        return error;
    };
    let source = std::fs::read(&python.script).unwrap_or_default();
    let has_module = String::from_utf8_lossy(&source).contains("LightningModule");
    // No other key was chosen, so the script has not reached its Trainer.
    let failed_as_main = template.chosen.has_only(MAIN);
    if !(has_module && failed_as_main && python.arguments.is_empty()) {
        return error;
    }
    let hint = "to train its LightningModule alone, with default arguments and without the \
                Trainer's settings, pass --set python.main=false";
    diagnose(&error).hint(hint).into()
}

/// Renders the spec with what the check of `draft` has found.
fn final_text(
    mut template: Template,
    draft: &JobSpec,
    report: &mut ScriptReport,
    arguments: &NewArguments,
) -> anyhow::Result<String> {
    if let Some(python) = &draft.python {
        // Parameters given with `--set` need no comment showing their default.
        let parameters = &mut report.parameters;
        parameters.retain(|name, _| !python.parameters.contains_key(name));
    }
    let settings = arguments.spares.added_to(&arguments.settings);
    let is_best_is_given = ranking::has_direction("", &settings) || template.chosen.has(BEST_BY);
    template.ranking = ranking_lines(draft, &report.metrics, is_best_is_given);
    let text = edited_text(&template.render(report), &settings)?;
    // The commented line `accept` has all names, and must not become a second such key.
    if report.refusal.is_some() && has_key(&text, &[], "python", "accept") {
        let removal = "python.accept=".parse().map_err(anyhow::Error::msg)?;
        return edited_text(&text, &[removal]);
    }
    Ok(text)
}

/// Makes the checks of `convoy run` that concern the keys which the draft lacked.
fn check_final_spec(
    spec: &JobSpec,
    report: &ScriptReport,
    workers: TargetWorkers,
) -> anyhow::Result<()> {
    spec.check_workers(workers.count)?;
    check_message_size(&spec.to_json()?, workers.count)?;
    if spec.checkpoints.keep_best.is_some() {
        RankingMetric::from_spec(&spec.training, &report.metrics)?;
    }
    Ok(())
}

/// Starts the script with the batch of `spec`, unless `draft` has passed the check with the same.
/// A schedule, for example, may not fit the resulting number of steps.
fn check_final_batch(
    check: &mut ScriptCheck,
    mut draft: JobSpec,
    spec: &JobSpec,
) -> anyhow::Result<()> {
    let batch = spec.training.global_batch;
    if draft.training.global_batch == batch {
        return Ok(());
    }
    let passed = std::mem::replace(&mut draft.training.global_batch, batch);
    draft.training.short_last_batch = spec.training.short_last_batch;
    check.run_startup(&draft).map_err(|error| {
        let hint = format!(
            "this happens with a global batch of {batch}, but not of {passed}; choose one with \
             --set training.global_batch=N"
        );
        diagnose(&error).hint(hint).into()
    })
}

/// Says what each of several workers gets. For a Trainer, the check does that.
fn shard_note(spec: &JobSpec, arguments: &NewArguments) -> Option<Diagnostic> {
    let (batch, shards) = (spec.training.global_batch, spec.data_shards());
    if shards == 1 || spec.python.as_ref()?.main {
        return None;
    }
    let mut note = format!(
        "each of {shards} data shards gets a batch of {}, like a process under DDP, so a step has \
         {batch} samples",
        batch.div_ceil(shards)
    );
    if !is_given(&arguments.settings, BATCH) {
        note += &format!(". To split another number among them, pass --set {BATCH}=N");
    }
    Some(Diagnostic::note(note))
}

/// Says what happens after the training of a script with a Trainer, and what prevents it.
fn print_trainer_steps(out: &Path, spec: &JobSpec, refusal: Option<Diagnostic>) {
    if has_rest_of_script(spec) {
        print_line(
            "after training, `convoy run` runs the rest of the script; after `convoy submit`, use \
             `convoy finish JOB` for that",
        );
    }
    if let Some(refusal) = refusal {
        let headline = format!(
            "`convoy run` will refuse {} until you uncomment its line `accept`",
            out.display()
        );
        emit(&refusal.context(headline).with_severity(Severity::Warning));
    }
}
