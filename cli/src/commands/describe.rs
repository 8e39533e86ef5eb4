//! `convoy describe`: prints a job's status, progress, checkpoints and workers.

mod in_bucket;
mod notes;
mod reason;

use std::fmt::Write;
use std::io::{IsTerminal, stdout};
use std::process::ExitCode;

use comfy_table::Cell;
use convoy_cli::display::list::{Column, list, or_dash, summarise};
use convoy_cli::display::{step_results, table};
use convoy_cli::formatting::{
    count, duration_ms, grouped, one_line, printable, printable_lines, short_list, size,
    skipped_samples,
};
use convoy_cli::timestamps::{age, now_unix_ms, utc};
use convoy_cli::{goodput, lost_time};
use convoy_common::bucket::is_bucket;
use convoy_common::ids::StepIndex;
use convoy_common::job_kind::JobKind;
use convoy_common::ledger::comparability_note;
use convoy_common::scheduling::WorkerRange;
use convoy_output::print_line;
use convoy_status::{Checkpoint, Job, JobGpus, Progress, Ring, StepTimes, Straggler, Worker};

use super::block_on;
use crate::arguments::{DescribeArguments, ListFormat};
use crate::job_locator::{JobSource, LocatedJob};

/// The table lists only the newest evaluations and checkpoints; JSON has all.
const MAX_LISTED: usize = 5;

const WORKER_COLUMNS: [Column<Worker>; 15] = [
    Column::always("WORKER", |worker| Cell::new(worker.worker)),
    Column::always("RANK", |worker| or_dash(worker.rank)),
    Column::always("STATE", |worker| {
        let state = &worker.state;
        Cell::new(one_line(&match (&worker.released, &worker.gone) {
            (Some(reason), _) => format!("{state} (released: {reason})"),
            (None, Some(gone)) => format!("{state} ({gone})"),
            (None, None) if worker.slow => format!("{state} (slow)"),
            (None, None) => state.clone(),
        }))
    }),
    Column::always("NODE", |worker| Cell::new(&worker.node)),
    Column::always("SLOT", |worker| Cell::new(worker.slot)),
    Column::wide("SHARDS", |worker| Cell::new(format_shards(&worker.shards))),
    Column::always("MS/SHARD", |worker| or_dash(worker.shard_ms.map(format_ms))),
    Column::wide("DATA", |worker| {
        step_time_cell(worker, |times| times.data_ms)
    }),
    Column::wide("FORWARD", |worker| {
        step_time_cell(worker, |times| times.forward_ms)
    }),
    Column::wide("BACKWARD", |worker| {
        step_time_cell(worker, |times| times.backward_ms)
    }),
    Column::wide("COMMUNICATION", |worker| {
        step_time_cell(worker, |times| times.communication_ms)
    }),
    Column::wide("WAITING", |worker| {
        step_time_cell(worker, |times| times.waiting_ms)
    }),
    Column::wide("UPDATE", |worker| {
        step_time_cell(worker, |times| times.update_ms)
    }),
    Column::always("PID", |worker| or_dash(worker.pid)),
    Column::always("LOG", |worker| or_dash(worker.log.as_deref().map(one_line))),
];

/// Shows one job.
pub(crate) fn describe(arguments: &DescribeArguments) -> anyhow::Result<ExitCode> {
    let read = async |job: &LocatedJob| {
        let spec = notes::read_spec(job).await;
        let early_stop = convoy_cli::early_stop::reason(&job.view, spec.as_ref());
        Ok((
            job.view.clone(),
            notes::read(job, &arguments.job, spec).await,
            early_stop,
        ))
    };
    let (view, notes, early_stop) = block_on(arguments.locator.with_source(&arguments.job, read))?;
    let mut job = Job::from(view);
    if let JobSource::Bucket(address) = &arguments.job {
        in_bucket::adapt(&mut job, address);
    }
    match arguments.output {
        ListFormat::Table | ListFormat::Wide => {
            if let Some(early_stop) = early_stop {
                reason::prepend(&mut job, &early_stop);
            }
            print_job(job, &notes, arguments);
        }
        ListFormat::Json => print_line(serde_json::to_string_pretty(&job)?),
    }
    Ok(ExitCode::SUCCESS)
}

fn print_job(mut job: Job, notes: &[String], arguments: &DescribeArguments) {
    let is_wide = arguments.output == ListFormat::Wide;
    print_line(table(&rows(&job, now_unix_ms())));
    // Print the notes outside the table, which would wrap their file names and commands.
    reason::hint_lines(&job)
        .iter()
        .chain(notes)
        .for_each(print_line);
    if let Some(stall) = job.stall.as_ref().filter(|stall| !stall.stacks.is_empty()) {
        print_line(printable_lines(&stall.stacks));
    }
    // Summarise only on a terminal, because scripts expect one row per worker.
    if !arguments.all && stdout().is_terminal() {
        summarise_workers(&mut job).iter().for_each(print_line);
    }
    if !job.workers.is_empty() {
        print_line(list(&WORKER_COLUMNS, is_wide, &job.workers));
    }
    if is_wide && job.workers.iter().any(|worker| worker.step_times.is_some()) {
        print_line("The columns from DATA to UPDATE are in milliseconds per step.");
    }
}

fn summarise_workers(job: &mut Job) -> Option<String> {
    let kind = job.kind();
    let healthy = match kind {
        JobKind::Training => "training",
        JobKind::Command(_) => "started",
    };
    let category = |worker: &Worker| worker.category(kind, job.straggler.as_ref()).to_owned();
    summarise(&mut job.workers, "worker", healthy, category)
}

/// The (label, value) rows of the job's summary table.
fn rows(job: &Job, now_unix_ms: u64) -> Vec<(&'static str, String)> {
    let mut rows = vec![("job", job.job.clone()), ("state", job.state.to_string())];
    rows.extend(reason::rows(job));
    rows.push(match job.kind() {
        JobKind::Training => ("generation", job.generation.to_string()),
        JobKind::Command(command) => (
            "restarts",
            format!("{} of {}", command.restarts, command.max_restarts),
        ),
    });
    rows.extend(job.owner.as_deref().map(|owner| ("owner", one_line(owner))));
    rows.extend(format_scheduling(job, now_unix_ms).map(|line| ("scheduling", line)));
    rows.extend(job.capacity.map(|entry| ("capacity", entry.to_string())));
    rows.extend(format_data_wait(job).map(|line| ("data wait", line)));
    rows.extend(job.gpus.iter().map(|gpus| ("GPUs", format_gpus(gpus))));
    let encryption = job.ring.as_ref().map(format_ring);
    rows.extend(encryption.map(|line| ("worker traffic", line)));
    let warnings = job.warnings.iter();
    rows.extend(warnings.map(|warning| ("warning", printable_lines(warning))));
    rows.extend(format_times(job, now_unix_ms).map(|line| ("submitted", line)));
    rows.extend(
        job.progress
            .iter()
            .map(|entry| ("progress", format_progress(entry))),
    );
    let goodput = job.goodput.map(goodput::from_status);
    rows.extend(lost_time::rows(job.time.as_ref(), goodput));
    let mut evaluations = Vec::from_iter(&job.evaluations);
    evaluations.retain(|entry| !entry.results.is_empty());
    for entry in newest(&evaluations) {
        let step = grouped(entry.step);
        rows.push(("evaluation", format!("after step {step}: {entry}")));
    }
    let skipped = job
        .skipped_samples
        .map(|entry| skipped_samples(entry.into()));
    rows.extend(skipped.map(|line| ("skipped samples", line)));
    rows.extend(checkpoint_rows(job));
    rows.extend(file_rows(job));
    let straggler = job.straggler.as_ref().map(format_straggler);
    rows.extend(straggler.map(|line| ("slow worker", line)));
    for excluded in &job.barred_nodes {
        let (node, reason) = (printable(&excluded.node), printable_lines(&excluded.reason));
        rows.push(("excluded", format!("node {node}: {reason}")));
    }
    let hardware_change = job.comparable_until_step.map(StepIndex);
    rows.extend(hardware_change.map(|step| ("hardware", comparability_note(step))));
    for (key, value) in &job.notes {
        rows.push((
            "note",
            format!("{}: {}", printable(key), printable_lines(value)),
        ));
    }
    rows
}

fn newest<T>(entries: &[T]) -> &[T] {
    &entries[entries.len().saturating_sub(MAX_LISTED)..]
}

fn checkpoint_rows(job: &Job) -> Vec<(&'static str, String)> {
    let mut rows = Vec::new();
    for checkpoint in newest(&job.checkpoints) {
        let step = grouped(checkpoint.step);
        let locations = format_locations(checkpoint);
        rows.push(("checkpoint", format!("after step {step}: {locations}")));
    }
    let unsaved = job.unsaved.map(convoy_cli::unsaved::sentence);
    rows.extend(unsaved.map(|line| ("unsaved", line)));
    rows.extend(job.best_not_kept.iter().map(|note| ("note", note.clone())));
    rows
}

/// Where the job's copied output files and its inputs are. An input that no node has is omitted
/// once the job has ended, because that is normal then.
fn file_rows(job: &Job) -> impl Iterator<Item = (&'static str, String)> {
    let outputs = job.output_copies.iter();
    let outputs = outputs.map(|copy| ("copied outputs", format_location(copy)));
    let inputs = job
        .inputs
        .iter()
        .filter(|input| !input.nodes.is_empty() || !job.state.has_ended());
    outputs.chain(inputs.map(|entry| ("input", format_input(entry))))
}

fn format_ring(ring: &Ring) -> String {
    let negation = if ring.encrypted { "" } else { "not " };
    format!("{negation}encrypted: {}", one_line(&ring.reason))
}

fn format_gpus(gpus: &JobGpus) -> String {
    let mut parts = Vec::new();
    parts.extend(
        gpus.utilization
            .map(|share| format!("{:.0}% busy", 100.0 * share)),
    );
    parts.push(format!("peak memory {}", size(gpus.peak_memory_bytes)));
    parts.extend(gpus.no_nvlink.as_deref().map(one_line));
    parts.join("; ")
}

fn format_data_wait(job: &Job) -> Option<String> {
    let wait = job.data_wait.as_ref()?;
    let (percent, advice) = (100.0 * wait.share, one_line(wait.advice.as_ref()?));
    Some(format!("{percent:.0}% of each step: {advice}"))
}

/// The job's resource request and queue position.
fn format_scheduling(job: &Job, now_unix_ms: u64) -> Option<String> {
    let scheduling = job.scheduling.as_ref()?;
    let workers = WorkerRange {
        min: scheduling.min_workers,
        max: job.workers_wanted,
    };
    let mut parts = vec![
        format!("workers: {workers}"),
        format!("{} priority", scheduling.priority),
    ];
    match job.kind() {
        JobKind::Training => {}
        JobKind::Command(command) => {
            parts.insert(1, format!("slots per worker: {}", command.slots_per_worker));
            parts.extend(command.resumable.then(|| "resumable".to_owned()));
        }
    }
    let limit = scheduling
        .time_limit_seconds
        .map(std::time::Duration::from_secs);
    parts
        .extend(limit.map(|limit| format!("time limit {}", convoy_common::units::duration(limit))));
    let labels = scheduling.required_labels.iter();
    parts.extend(labels.map(|(key, value)| format!("requires {key}={value}")));
    parts.extend(
        scheduling
            .position
            .map(|position| format!("position {position} in the queue")),
    );
    let start = convoy_cli::queue::expected_start(scheduling, now_unix_ms);
    parts.extend(start.map(|start| format!("expected to start {start}")));
    Some(one_line(&parts.join(", ")))
}

fn format_input(convoy_status::Input { kind, id, nodes }: &convoy_status::Input) -> String {
    let holders = match nodes.is_empty() {
        true => "not stored on any connected node".to_owned(),
        false => format!("stored on {}", short_list(nodes)),
    };
    printable(&format!("{kind} {id:.12}, {holders}"))
}

/// When the job was submitted, and how long it waited and trained.
fn format_times(job: &Job, now_unix_ms: u64) -> Option<String> {
    let submitted = job.submitted_unix_ms?;
    let mut line = format!("{}, {} ago", utc(submitted), age(submitted, now_unix_ms));
    if let Some(started) = job.started_unix_ms {
        let waited = duration_ms(started.saturating_sub(submitted));
        // Training time ends at a pause or at the job's end, and excludes idle periods.
        let until = job
            .paused_unix_ms
            .or(job.ended_unix_ms)
            .unwrap_or(now_unix_ms);
        let trained = duration_ms(until.saturating_sub(started).saturating_sub(job.idle_ms));
        let verb = match job.kind() {
            JobKind::Training => "trained",
            JobKind::Command(_) => "ran",
        };
        let _ = write!(line, "; started after {waited}, {verb} for {trained}");
    }
    Some(line)
}

fn format_location(copy: &convoy_status::Copy) -> String {
    if is_bucket(&copy.folder) {
        return printable(&copy.folder);
    }
    printable(&format!("{} on node {}", copy.folder, copy.node))
}

/// The node and folder of each copy, or else the shared folder.
pub(super) fn format_locations(checkpoint: &Checkpoint) -> String {
    let locations: Vec<String> = checkpoint.copies.iter().map(format_location).collect();
    if locations.is_empty() {
        printable(&checkpoint.folder)
    } else {
        locations.join(" and ")
    }
}

/// Formats a line such as `step 120 of 5,000, epoch 2 of 5, loss 0.412, accuracy 85.3%, 2,104
/// samples/s`.
pub(crate) fn format_progress(progress: &Progress) -> String {
    let mut line = format!(
        "step {} of {}, epoch {} of {}",
        grouped(progress.step),
        grouped(progress.steps),
        (progress.epoch + 1).min(progress.epochs),
        progress.epochs
    );
    if progress.step > 0 {
        line.extend(step_results(progress).map(|entry| format!(", {entry}")));
    }
    if progress.skipped > 0 {
        let _ = write!(line, ", {} skipped", count(progress.skipped, "step"));
    }
    line
}

fn format_straggler(slow: &Straggler) -> String {
    let (worker, node, times) = (slow.worker, printable(&slow.node), slow.times_slower);
    format!(
        "worker {worker} on node {node} takes {times:.1} times as long per data shard as the other workers"
    )
}

/// Formats shard indexes as ranges, such as `0-3,8`.
fn format_shards(shards: &[u32]) -> String {
    let runs = shards.chunk_by(|previous, next| *next == previous + 1);
    let runs: Vec<String> = runs
        .map(|run| match run {
            [first, .., last] => format!("{first}-{last}"),
            [] | [_] => run.iter().map(u32::to_string).collect(),
        })
        .collect();
    if runs.is_empty() {
        "-".to_owned()
    } else {
        runs.join(",")
    }
}

fn step_time_cell(worker: &Worker, part: fn(&StepTimes) -> f64) -> Cell {
    or_dash(worker.step_times.as_ref().map(part).map(format_ms))
}

fn format_ms(ms: f64) -> String {
    format!("{ms:.1}")
}

#[cfg(test)]
mod tests {
    use convoy_proto::v1;

    use super::*;

    fn last_line(worker: v1::WorkerView, is_wide: bool) -> Vec<String> {
        let job = Job::from(v1::JobView {
            generation: 1,
            workers: vec![worker],
            ..Default::default()
        });
        let table = list(&WORKER_COLUMNS, is_wide, &job.workers).to_string();
        let last = table.lines().last().unwrap_or_default();
        last.split_whitespace().map(str::to_owned).collect()
    }

    #[test]
    fn large_job_counts_its_workers_and_lists_the_odd_ones() {
        let worker = |worker_id| v1::WorkerView {
            worker_id,
            state: match worker_id {
                7 | 9 => "exited",
                100..120 => "attached",
                256.. => "spare",
                _ => "training",
            }
            .to_owned(),
            is_lost: worker_id == 7,
            is_slow: worker_id == 200,
            released: (worker_id == 9).then(|| "it was slow".to_owned()),
            ..Default::default()
        };
        let mut job = Job::from(v1::JobView {
            workers: (0..258).map(worker).collect(),
            ..Default::default()
        });
        assert_eq!(job.workers_training, 234);
        assert_eq!(
            summarise_workers(&mut job).unwrap(),
            "258 workers: 233 training, 20 loading, 2 spare, 1 slow, 1 released, 1 lost; use --all for the full list"
        );
        let listed = Vec::from_iter(job.workers.iter().map(|worker| worker.worker));
        let listed = convoy_cli::formatting::id_ranges(&listed);
        assert_eq!(listed, "7, 9, 200, 256, 257, 100-107, 0, 1");
    }

    #[test]
    fn running_workers_of_a_large_command_are_not_counted_as_loading() {
        let worker = |worker_id| v1::WorkerView {
            worker_id,
            state: "started".to_owned(),
            ..Default::default()
        };
        let mut job = Job::from(v1::JobView {
            command: Some(v1::CommandView::default()),
            workers: (0..20).map(worker).collect(),
            ..Default::default()
        });
        assert_eq!(
            summarise_workers(&mut job).unwrap(),
            "20 workers: 20 started; use --all for the full list"
        );
        assert_eq!(job.workers.len(), 2);
    }

    #[test]
    fn failed_job_is_shown_with_the_last_lines_of_a_log() {
        let job = Job::from(v1::JobView {
            job_id: "tiny-1".to_owned(),
            state: v1::JobState::Failed.into(),
            diagnostic: Some(Box::new(v1::Diagnostic {
                headline: "worker 0 ended".to_owned(),
                place: Some(Box::new(v1::Place {
                    trace: Some("  the \u{1b}last line".to_owned()),
                    ..Default::default()
                })),
                ..Default::default()
            })),
            barred_nodes: vec![v1::BarredNode {
                node_id: "n3".to_owned(),
                reason: "other bits".to_owned(),
                has_changed_code: false,
            }],
            warnings: vec!["the disk is full".to_owned()],
            ..Default::default()
        });
        let rows = rows(&job, 0);
        assert_eq!(rows[2], ("reason", "worker 0 ended".to_owned()));
        assert_eq!(rows[3], ("details", "  the \u{fffd}last line".to_owned()));
        assert!(rows.contains(&("warning", "the disk is full".to_owned())));
        assert!(rows.contains(&("excluded", "node n3: other bits".to_owned())));
    }

    #[test]
    fn times_show_the_wait_and_the_training_time_without_pauses() {
        let job = Job::from(v1::JobView {
            times: Some(v1::JobTimes {
                submitted_unix_ms: Some(1_000),
                started_unix_ms: Some(9_000),
                ended_unix_ms: Some(500_000),
                paused_unix_ms: Some(314_000),
                idle_ms: 240_000,
            }),
            ..Default::default()
        });
        assert_eq!(
            format_times(&job, 601_000).unwrap(),
            "1970-01-01T00:00:01Z, 10 min ago; started after 8.0 s, trained for 1 min 05 s"
        );
    }

    #[test]
    fn wide_worker_row_includes_step_times() {
        let exited = v1::WorkerView {
            node_id: "n1".to_owned(),
            state: "exited".to_owned(),
            ..Default::default()
        };
        let line = last_line(exited.clone(), false);
        assert_eq!(line, ["0", "0", "exited", "n1", "0", "-", "-", "-"]);
        let training = v1::WorkerView {
            state: "training".to_owned(),
            shards: vec![0, 1, 2, 7],
            shard_us: 12_340,
            step_times: Some(v1::StepTimes {
                data_us: 100,
                forward_us: 8_000,
                backward_us: 16_000,
                reduction_us: 2_000,
                update_us: 400,
            }),
            ..exited
        };
        let line = last_line(training, true);
        let expected = "0 0 training n1 0 0-2,7 12.3 0.1 8.0 16.0 2.0 0.0 0.4 - -";
        assert_eq!(line.join(" "), expected);
    }
}
