//! `convoy ps`: lists the cluster's jobs and the local runs with their state and progress.

use std::io::{IsTerminal, stdout};
use std::process::ExitCode;

use comfy_table::Cell;
use convoy_cli::display::epochs::{best_epoch, last_epoch};
use convoy_cli::display::list::{Column, job_state, list, or_dash};
use convoy_cli::formatting::{fraction, one_line, rate, whole_percent};
use convoy_cli::timestamps::{age, now_unix_ms};
use convoy_cli::{queue, unsaved};
use convoy_common::diagnostic::Code;
use convoy_common::scheduling::Priority;
use convoy_output::{eprint_line, print_line};
use convoy_status::{JobPage, JobState, JobSummary};

use super::block_on;
use crate::arguments::{ListFormat, PsArguments};
use crate::job_locator::{Intent, list_runs};

/// A job, with the current time for computing ages.
struct JobRow {
    job: JobSummary,
    now_unix_ms: u64,
}

const COLUMNS: [Column<JobRow>; 12] = [
    Column::always("JOB", |row| Cell::new(&row.job.job)),
    Column::always("STATE", |row| job_state(row.job.state)),
    Column::always("WORKERS", |row| Cell::new(queue::workers(&row.job))),
    Column::wide("GENERATION", |row| Cell::new(row.job.generation)),
    Column::always("STEP", |row| or_dash(fraction(row.job.step, row.job.steps))),
    Column::wide("EPOCH", |JobRow { job, .. }| {
        // Epochs are displayed from 1 and capped at the total.
        let epoch = job.epoch.map(|epoch| u64::from(epoch) + 1);
        let epochs = job.epochs.map(u64::from);
        let epoch = epoch.map(|current| current.min(epochs.unwrap_or(current)));
        or_dash(fraction(epoch, epochs))
    }),
    Column::wide("LOSS", |row| {
        or_dash(row.job.loss.map(convoy_cli::formatting::loss))
    }),
    Column::wide("METRICS", |JobRow { job, .. }| {
        let metrics = job
            .evaluation
            .as_ref()
            .map(|evaluation| evaluation.split_text(usize::MAX));
        or_dash(metrics)
    }),
    Column::always("SPEED", |row| {
        let speed = row.job.images_per_second;
        or_dash(speed.filter(|speed| *speed > 0.0).map(rate))
    }),
    Column::always("AGE", |JobRow { job, now_unix_ms }| {
        or_dash(job.submitted_unix_ms.map(|since| age(since, *now_unix_ms)))
    }),
    Column::wide("TRAINED FOR", |JobRow { job, now_unix_ms }| {
        let until = job
            .paused_unix_ms
            .or(job.ended_unix_ms)
            .unwrap_or(*now_unix_ms);
        // Moving the end back by the idle time excludes that time from the duration.
        let until = until.saturating_sub(job.idle_ms);
        or_dash(job.started_unix_ms.map(|since| age(since, until)))
    }),
    Column::always("REASON", |row| {
        Cell::new(one_line(&row.job.reason_with_warnings()))
    }),
];

const EPOCH_COLUMNS: [Column<JobRow>; 2] = [
    Column::always("LAST-EPOCH", |row| or_dash(last_epoch(&row.job))),
    Column::always("BEST-EPOCH", |row| or_dash(best_epoch(&row.job))),
];

/// Lists the cluster's jobs and then the local runs, each in the order of their submission.
pub(crate) fn ps(arguments: &PsArguments) -> anyhow::Result<ExitCode> {
    let (locator, only_open) = (&arguments.locator, !arguments.all);
    let mut runs = Vec::new();
    if let Some(work_dir) = locator.runs_dir().filter(|_| locator.has_runs()) {
        runs = block_on(list_runs(work_dir, only_open))?;
    }
    // If the cluster can't be reached, the local runs are shown before the command fails.
    let (cluster_jobs, failure) = match block_on(locator.cluster_jobs(only_open, Intent::Read)) {
        Ok(jobs) => (jobs.unwrap_or_default(), None),
        Err(error) if runs.is_empty() => return Err(error),
        Err(error) => (Vec::new(), Some(error)),
    };
    let mut jobs = Vec::from_iter(cluster_jobs.into_iter().map(JobSummary::from));
    let cluster_job_count = jobs.len();
    jobs.extend(runs.into_iter().map(|run| run.job));
    if let Some(owner) = &arguments.owner {
        jobs.retain(|job| job.owner.as_deref() == Some(owner.as_str()));
    }
    let by_user = queue::slots_by_user(&jobs).filter(|_| arguments.output != ListFormat::Json);
    let is_terminal = stdout().is_terminal();
    if is_terminal && arguments.output == ListFormat::Table {
        clear_routine_reasons(&mut jobs);
    }
    if cluster_job_count > 0 && arguments.owner.is_none() {
        for run in &mut jobs[cluster_job_count..] {
            run.reason.insert_str(0, "(local run) ");
        }
    }
    match arguments.output {
        ListFormat::Table => print_line(table(jobs, false, is_terminal)),
        ListFormat::Wide => print_line(table(jobs, true, is_terminal)),
        ListFormat::Json => {
            // All jobs are in this one page.
            let next = None;
            print_line(serde_json::to_string_pretty(&JobPage { jobs, next })?);
        }
    }
    if let Some(by_user) = by_user {
        eprint_line(format_args!("slots by user: {by_user}"));
    }
    failure.map_or(Ok(ExitCode::SUCCESS), Err)
}

/// Whether the reason only repeats the columns STATE, WORKERS and STEP.
fn has_routine_reason(job: &JobSummary) -> bool {
    let is_running = job.reason_code.as_deref() == Some(Code::RUNNING.as_str());
    // The reason of a running command names its nodes.
    is_running && job.state == JobState::Training && job.warnings.is_empty()
}

fn clear_routine_reasons(jobs: &mut [JobSummary]) {
    for job in jobs.iter_mut().filter(|job| has_routine_reason(job)) {
        job.reason.clear();
    }
}

fn table(jobs: Vec<JobSummary>, is_wide: bool, is_terminal: bool) -> comfy_table::Table {
    let now_unix_ms = now_unix_ms();
    let mut columns = Vec::from(COLUMNS);
    // Optional columns appear only if used, just before REASON: scripts select columns by position.
    let mut add = |column| columns.insert(columns.len() - 1, column);
    if jobs.iter().any(|job| job.owner.is_some()) {
        add(Column::always("OWNER", |row: &JobRow| {
            or_dash(row.job.owner.as_deref().map(one_line))
        }));
    }
    let scheduled = || jobs.iter().flat_map(|job| &job.scheduling);
    if scheduled().any(|job| job.priority != Priority::default().to_string()) {
        add(Column::always("PRIORITY", |row: &JobRow| {
            let scheduling = row.job.scheduling.as_ref();
            or_dash(scheduling.map(|job| one_line(&job.priority)))
        }));
    }
    if scheduled().any(|job| job.position.is_some()) {
        add(Column::always("QUEUE", |row: &JobRow| {
            or_dash(row.job.scheduling.as_ref().and_then(|job| job.position))
        }));
        add(Column::always("START", |JobRow { job, now_unix_ms }| {
            or_dash(
                job.scheduling
                    .as_ref()
                    .and_then(|job| queue::expected_start(job, *now_unix_ms)),
            )
        }));
    }
    let capacities = || jobs.iter().filter_map(|job| job.capacity);
    let has_spares = capacities().any(|capacity| capacity.spares_wanted > 0);
    if has_spares {
        add(Column::always("SPARES", |JobRow { job, .. }| {
            let capacity = job.capacity.filter(|capacity| capacity.spares_wanted > 0);
            or_dash(capacity.map(|entry| format!("{}/{}", entry.spares_ready, entry.spares_wanted)))
        }));
    }
    if capacities().next().is_some() && (has_spares || is_wide || is_terminal) {
        add(Column::always(
            "CAPACITY-IF-WORKER-LOST",
            |JobRow { job, .. }| {
                let speed = job.capacity.map(|capacity| capacity.speed_after_loss);
                or_dash(speed.map(whole_percent))
            },
        ));
    }
    if jobs.iter().any(|job| job.unsaved.is_some()) && (is_wide || is_terminal) {
        add(Column::always("UNSAVED", |row: &JobRow| {
            or_dash(row.job.unsaved.map(unsaved::amount))
        }));
    }
    if jobs.iter().any(|job| job.best_evaluation.is_some()) {
        EPOCH_COLUMNS.into_iter().for_each(add);
    }
    let rows = jobs.into_iter().map(|job| JobRow { job, now_unix_ms });
    list(&columns, is_wide, &rows.collect::<Vec<_>>())
}

#[cfg(test)]
mod tests {
    use convoy_proto::v1;

    use super::*;

    fn render(jobs: Vec<v1::JobSummary>, is_wide: bool) -> Vec<String> {
        let job_row = |job| JobRow {
            job: JobSummary::from(job),
            now_unix_ms: 3_600_000,
        };
        let rows: Vec<JobRow> = jobs.into_iter().map(job_row).collect();
        let table = list(&COLUMNS, is_wide, &rows).to_string();
        table
            .lines()
            .map(|job_row| job_row.trim_end().to_owned())
            .collect()
    }

    fn training_job() -> v1::JobSummary {
        v1::JobSummary {
            job_id: "tiny-1".to_owned(),
            number: 1,
            state: v1::JobState::Training.into(),
            reason: "training with 2 workers: step 1200 of 5000".to_owned(),
            workers_wanted: 2,
            workers_live: 2,
            generation: 1,
            step: Some(1_200),
            steps: Some(5_000),
            epoch: Some(1),
            epochs: Some(5),
            images_per_second: Some(2_104.4),
            loss: Some(0.41234),
            evaluation: Some(v1::Evaluation {
                samples: 10_000,
                correct: 9_134,
                loss: 0.25,
                ..Default::default()
            }),
            times: Some(v1::JobTimes {
                submitted_unix_ms: Some(60_000),
                started_unix_ms: Some(3_330_000),
                idle_ms: 240_000,
                ..Default::default()
            }),
            ..Default::default()
        }
    }

    #[test]
    fn each_job_is_a_line_with_its_reason() {
        let waiting = v1::JobSummary {
            job_id: "tiny-2".to_owned(),
            number: 2,
            state: v1::JobState::Waiting.into(),
            reason: "waits for 1 more worker slot\u{1b}[2J".to_owned(),
            workers_wanted: 1,
            ..Default::default()
        };
        assert_eq!(
            render(vec![training_job(), waiting], false),
            [
                " JOB     STATE     WORKERS  STEP         SPEED            AGE     REASON",
                " tiny-1  training  2/2      1,200/5,000  2,104 samples/s  59 min  training with 2 workers: step 1200 of 5000",
                " tiny-2  waiting   0/1      -            -                -       waits for 1 more worker slot\u{fffd}[2J",
            ]
        );
    }

    #[test]
    fn reason_is_cleared_only_if_it_repeats_other_columns() {
        let mut jobs = vec![JobSummary::from(training_job()); 3];
        for (job, code) in jobs
            .iter_mut()
            .zip([Code::RUNNING, Code::DEGRADED, Code::RUNNING])
        {
            job.reason_code = Some(code.to_string());
        }
        jobs[2].warnings.push("the disk is full".to_owned());
        clear_routine_reasons(&mut jobs);
        let cleared = Vec::from_iter(jobs.iter().map(|job| job.reason.is_empty()));
        assert_eq!(cleared, [true, false, false]);
    }

    #[test]
    fn unsaved_work_is_shown_unless_a_script_may_count_the_columns() {
        let job = JobSummary::from(v1::JobSummary {
            samples: 120_000,
            images_per_second: Some(100.0),
            recovery_point: Some(v1::RecoveryPoint {
                step: 1_000,
                is_in_bucket: true,
            }),
            ..training_job()
        });
        let text = |is_terminal| table(vec![job.clone()], false, is_terminal).to_string();
        assert!(text(true).contains("UNSAVED") && text(true).contains("3 min 20 s"));
        assert!(!text(false).contains("UNSAVED"));
    }

    #[test]
    fn training_job_shows_its_spares_and_the_cost_of_a_lost_worker() {
        let mut job = training_job();
        job.capacity = Some(v1::Capacity {
            spares_wanted: 1,
            spares_ready: 0,
            speed: 1.0,
            speed_after_loss: 0.5,
        });
        let text = table(vec![job.into()], false, false).to_string();
        assert!(
            text.contains("SPARES  CAPACITY-IF-WORKER-LOST  REASON"),
            "{text}"
        );
        assert!(
            text.contains("0/1     50%                      training"),
            "{text}"
        );
    }

    #[test]
    fn job_without_spares_keeps_the_released_columns_in_a_pipe() {
        let has_column = |is_wide, is_terminal| {
            let mut job = training_job();
            job.capacity = Some(v1::Capacity::default());
            let text = table(vec![job.into()], is_wide, is_terminal).to_string();
            text.contains("CAPACITY-IF-WORKER-LOST")
        };
        assert!(!has_column(false, false));
        assert!(has_column(true, false) && has_column(false, true));
    }

    #[test]
    fn best_epoch_stands_beside_the_last_and_is_no_test_result() {
        let mut job = training_job();
        job.best_evaluation = job.evaluation.clone().map(|last| v1::Evaluation {
            correct: 9_500,
            epoch: Some(v1::LedgerEpoch::default()),
            ..last
        });
        let text = table(vec![job.into()], false, false).to_string();
        assert!(
            text.contains("test accuracy 91.34%  1: accuracy 95.00%"),
            "{text}"
        );
    }

    #[test]
    fn wide_output_shows_metrics_and_training_time() {
        let lines = render(vec![training_job()], true);
        let expected = [
            "2/5",
            "0.412",
            "accuracy 91.34%, loss 0.2500",
            "59 min",
            "30 s",
        ];
        for text in expected {
            assert!(lines[1].contains(text), "{text} is not in {lines:#?}");
        }
        assert!(lines[0].ends_with("TRAINED FOR  REASON"), "{}", lines[0]);
    }
}
