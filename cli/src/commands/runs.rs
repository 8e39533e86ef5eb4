//! `convoy runs`.

use std::collections::{BTreeMap, BTreeSet};
use std::process::ExitCode;

use comfy_table::Cell;
use convoy_cli::display::list::{Column, job_state, list, or_dash};
use convoy_cli::formatting::{grouped, printable};
use convoy_cli::timestamps::{age, now_unix_ms};
use convoy_client::JobsClient;
use convoy_common::ids::JobId;
use convoy_common::spec::{JobSpec, json_schema};
use convoy_output::{eprint_line, print_line};
use convoy_status::{JobPage, JobSummary};
use serde_json::Value;

use super::block_on;
use super::sweep::swept_name;
use crate::archive::Archive;
use crate::arguments::{OutputForm, RunsArguments};
use crate::differences::{Keys, differing, keys};

struct Run {
    job: JobSummary,
    spec: Keys,
    /// What its spec says otherwise than that of the first run of its name, or of its sweep.
    changes: String,
}

const COLUMNS: [Column<Run>; 6] = [
    Column::always("RUN", |run| Cell::new(&run.job.job)),
    Column::always("STATE", |run| job_state(run.job.state)),
    Column::always("STEPS", |run| or_dash(run.job.step.map(grouped))),
    Column::always("AGE", |run| {
        or_dash(
            run.job
                .submitted_unix_ms
                .map(|since| age(since, now_unix_ms())),
        )
    }),
    Column::always("TEST METRICS", |run| {
        or_dash(
            run.job
                .evaluation
                .as_ref()
                .map(|last| printable(&last.test_text(2))),
        )
    }),
    Column::always("CHANGES", |run| Cell::new(printable(&run.changes))),
];

/// Lists the runs of this machine that have ended, the oldest first.
pub(crate) fn runs(arguments: &RunsArguments) -> anyhow::Result<ExitCode> {
    let runs = block_on(async {
        let archive = Archive::open(&arguments.work_dir).await?;
        let runs = read(&archive.jobs).await;
        archive.close().await;
        runs
    })?;
    match arguments.output {
        OutputForm::Table if runs.is_empty() => eprint_line(format_args!(
            "{} has no run that has ended; --work-dir names another folder",
            arguments.work_dir.display()
        )),
        OutputForm::Table => print_line(list(&COLUMNS, false, &runs)),
        OutputForm::Json => {
            let jobs = runs.into_iter().map(|run| run.job).collect();
            print_line(serde_json::to_string_pretty(&JobPage { jobs, next: None })?);
        }
    }
    Ok(ExitCode::SUCCESS)
}

async fn read(jobs: &JobsClient) -> anyhow::Result<Vec<Run>> {
    let mut runs: Vec<Run> = Vec::new();
    for job in jobs.list_jobs(false).await? {
        let job = JobSummary::from(job);
        let submitted = jobs.spec(&JobId::try_from(job.job.clone())?).await?;
        let spec = keys(&JobSpec::from_masked_json(&submitted.spec_json)?)?;
        let first = runs.iter().find(|run| run.job.name == job.name);
        let changes = first
            .map(|first| changes(&first.spec, &spec))
            .unwrap_or_default();
        runs.push(Run { job, spec, changes });
    }
    show_swept_values(&mut runs)?;
    Ok(runs)
}

/// Each trial has a name of its own. It shows every key that varies among the trials of its spec
/// and the first plain run of that.
fn show_swept_values(runs: &mut [Run]) -> anyhow::Result<()> {
    let schema = serde_json::to_value(json_schema())?;
    let mut sweeps = BTreeMap::<String, Vec<usize>>::new();
    for (index, run) in runs.iter().enumerate() {
        if let Some(name) = swept_name(&run.job.name).filter(|_| !run.spec.contains_key("fork.job"))
        {
            sweeps.entry(name.to_owned()).or_default().push(index);
        }
    }
    for (name, trials) in sweeps {
        let plain = runs.iter().position(|run| run.job.name == name);
        let specs = Vec::from_iter(trials.iter().chain(&plain).map(|index| &runs[*index].spec));
        let mut swept = BTreeSet::from_iter(differing(&specs).into_iter().map(str::to_owned));
        swept.remove("name");
        for index in trials {
            let text = |key: &String| {
                // A stored spec omits some keys that have their default.
                let default = format!("/properties/{}/default", key.replace('.', "/properties/"));
                let default = schema.pointer(&default).filter(|value| !value.is_null());
                setting(key, runs[index].spec.get(key).or(default))
            };
            runs[index].changes = Vec::from_iter(swept.iter().map(text)).join(" ");
        }
    }
    Ok(())
}

/// As `--set` takes it; values of `[env]` may be secrets.
fn setting(key: &str, value: Option<&Value>) -> String {
    match value {
        _ if key.starts_with("env.") => key.to_owned(),
        Some(value) => format!(
            "{key}={}",
            convoy_common::redaction::redacted(&value.to_string())
        ),
        None => format!("{key}="),
    }
}

fn changes(first: &Keys, spec: &Keys) -> String {
    let keys = differing(&[first, spec]).into_iter();
    let text = |key: &str| setting(key, spec.get(key));
    let Some((parent, step)) = spec
        .get("fork.job")
        .and_then(Value::as_str)
        .zip(spec.get("fork.step"))
    else {
        return Vec::from_iter(keys.map(text)).join(" ");
    };
    // A fork has starting files of its own, and absolute paths.
    let is_path = |key: &str| {
        spec.get(key)
            .and_then(Value::as_str)
            .is_some_and(|text| text.starts_with('/'))
    };
    let is_own = |key: &&str| {
        key.starts_with("fork.") || ["model.init", "model.file"].contains(key) || is_path(key)
    };
    let set = keys.filter(|key| !is_own(key)).map(text);
    Vec::from_iter(
        [format!("fork of {parent} at step {step}")]
            .into_iter()
            .chain(set),
    )
    .join(" ")
}
