//! `convoy profile`: records a few steps of a running job, lists its costliest lines and operators,
//! and writes a trace for Perfetto.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use convoy_cli::display::plain_table;
use convoy_cli::failure::emit;
use convoy_cli::formatting::{one_line, percent_roughly, whole_percent};
use convoy_cli::result_file;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::units::id_ranges;
use convoy_output::print_line;
use convoy_proto::v1;
use convoy_status::{Cost, Profile, Recording, trace_parts};

use super::block_on;
use crate::arguments::{OutputFormat, ProfileArguments};
use crate::job_locator::LocatedJob;
use crate::operator_table::operator_table;

const POLL_PERIOD: Duration = Duration::from_millis(200);
/// After this time, the command says what it is waiting for.
const NOTE_DELAY: Duration = Duration::from_secs(15);
/// The rows of each table. The JSON has more.
const MAX_ROWS: usize = 6;

pub(crate) fn profile(arguments: &ProfileArguments) -> anyhow::Result<ExitCode> {
    let job = &arguments.job;
    let default_trace = || PathBuf::from(format!("{job}.trace.json"));
    let trace = arguments.out.clone().unwrap_or_else(default_trace);
    result_file::check("--out", &trace)?;
    let record = async |located: &LocatedJob| record(located, arguments).await;
    let (profile, timelines) = block_on(arguments.locator.with_job(job, record))?;
    let failures = failures(&profile);
    if timelines.is_empty() {
        let headline = format!("no worker of job {job} has recorded a profile");
        let error = Diagnostic::error(Code::JOB_STATE, headline);
        bail!(failures.into_iter().fold(error, Diagnostic::cause));
    }
    for failure in failures {
        emit(&Diagnostic::warning(Code::JOB_STATE, failure));
    }
    result_file::write_text(&trace, &String::from_iter(trace_parts(timelines)))?;
    match arguments.output {
        OutputFormat::Table => {
            for worker in &profile.workers {
                if let Some(recording) = &worker.recording {
                    let text = describe(recording);
                    let node = one_line(&worker.node);
                    print_line(format!("worker {} on {node}: {text}\n", worker.worker));
                }
            }
            print_line(format!("trace: {}; open it in Perfetto", trace.display()));
        }
        OutputFormat::Json => {
            let json =
                serde_json::json!({ "job": job, "trace": trace, "workers": profile.workers });
            print_line(serde_json::to_string_pretty(&json)?);
        }
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the complete profile, and each worker that has recorded it with its timeline.
async fn record(
    job: &LocatedJob,
    arguments: &ProfileArguments,
) -> anyhow::Result<(Profile, Vec<v1::ProfiledWorker>)> {
    ensure!(
        !job.has_stopped(),
        Diagnostic::error(Code::JOB_STATE, format!("run {} is not running", job.id)).hint(format!(
            "for a script, `convoy replay {} --profile --step N` needs no workers",
            job.id
        ))
    );
    let started = job
        .jobs
        .start_profile(&job.id, &arguments.workers, arguments.steps);
    let mut profile = Profile::from(started.await?);
    let started_unix_ms = profile.started_unix_ms;
    let read = async |timeline_of| -> anyhow::Result<v1::Profile> {
        let newest = job.jobs.read_profile(&job.id, timeline_of).await;
        let stopped = format!("job {} stopped while it was being profiled", job.id);
        ensure!(
            newest.is_ok() || !job.has_stopped(),
            Diagnostic::error(Code::JOB_STATE, stopped)
        );
        let newest = newest?;
        ensure!(
            newest.started_unix_ms == started_unix_ms,
            Diagnostic::error(Code::JOB_STATE, "a newer profile has replaced this one")
                .hint("run the command again")
        );
        Ok(newest)
    };
    let mut note_at = Some(Instant::now() + NOTE_DELAY);
    while !profile.is_complete {
        if note_at.take_if(|time| *time <= Instant::now()).is_some() {
            emit(&waiting_note(&profile));
        }
        tokio::time::sleep(POLL_PERIOD).await;
        profile = read(None).await?.into();
    }
    let mut timelines = Vec::new();
    for recorded in profile.workers.iter().filter(|one| one.recording.is_some()) {
        let workers = read(Some(recorded.worker)).await?.workers.into_iter();
        timelines.extend(workers.filter(|one| one.worker == recorded.worker));
    }
    Ok((profile, timelines))
}

fn waiting_note(profile: &Profile) -> Diagnostic {
    let pending = profile.workers.iter().filter(|one| one.is_recording());
    let workers = id_ranges(&Vec::from_iter(pending.map(|one| one.worker)));
    Diagnostic::note(format!(
        "still waiting for the recording of worker {workers}; it begins with the job's next \
         step, and takes at least one step"
    ))
}

/// Why workers have recorded nothing, with one sentence for each reason.
fn failures(profile: &Profile) -> Vec<String> {
    let mut sentences = Vec::new();
    let same_failure = profile
        .workers
        .chunk_by(|one, next| one.failure == next.failure);
    for workers in same_failure {
        if let Some(failure) = &workers[0].failure {
            let ids = id_ranges(&Vec::from_iter(workers.iter().map(|one| one.worker)));
            sentences.push(format!("worker {ids} is missing: {}", one_line(failure)));
        }
    }
    sentences
}

fn describe(recording: &Recording) -> String {
    let first = recording.first_step;
    let mut text = match recording.steps {
        0 => "no complete step".to_owned(),
        1 => format!("step {first}, {:.1} ms", recording.duration_ms),
        steps => format!(
            "steps {first} to {}, {:.1} ms each",
            first.saturating_add(u64::from(steps) - 1),
            recording.duration_ms / f64::from(steps)
        ),
    };
    let phase = |cost: &Cost| format!("{} {}", one_line(&cost.name), whole_percent(cost.share));
    let phases = Vec::from_iter(recording.phases.iter().map(phase));
    text += &format!("\n{}", phases.join(", "));
    for note in &recording.notes {
        text += &format!("\nnote: {}", one_line(note));
    }
    let lists = [
        ("LINE", &recording.lines),
        ("LINE IN THE LOADERS", &recording.loader_lines),
    ];
    for (heading, lines) in lists {
        if !lines.is_empty() {
            text += &format!("\n\n{}", line_table(heading, lines));
        }
    }
    if !recording.operators.is_empty() {
        text += &format!("\n\n{}", operator_table(&recording.operators, MAX_ROWS));
    }
    text
}

fn line_table(heading: &str, lines: &[Cost]) -> String {
    let mut table = plain_table(["SHARE", "MS", heading]);
    for line in lines.iter().take(MAX_ROWS) {
        table.add_row([
            percent_roughly(line.share),
            format!("{:.1}", line.total_ms),
            one_line(&line.name),
        ]);
    }
    table.to_string()
}
