//! `convoy ps`.

use std::process::ExitCode;

use comfy_table::Cell;
use convoy_cli::display::list::{Column, job_state, list, or_dash};
use convoy_cli::formatting::{grouped, one_line, percent, rate};
use convoy_cli::queue;
use convoy_cli::timestamps::{age, now_unix_ms};
use convoy_client::JobsClient;
use convoy_common::scheduling::Priority;
use convoy_output::{eprint_line, print_line};
use convoy_status::{JobPage, JobSummary};

use super::block_on;
use crate::arguments::{ListForm, PsArguments};

/// A job, and when it is looked at.
struct Line {
    job: JobSummary,
    now_unix_ms: u64,
}

const COLUMNS: [Column<Line>; 12] = [
    Column::always("JOB", |line| Cell::new(&line.job.job)),
    Column::always("STATE", |line| job_state(line.job.state)),
    Column::always("WORKERS", |line| Cell::new(queue::workers(&line.job))),
    Column::wide("GENERATION", |line| Cell::new(line.job.generation)),
    Column::always("STEP", |line| part(line.job.step, line.job.steps)),
    Column::wide("EPOCH", |Line { job, .. }| {
        // The first is 1 for people, and there is none after the last.
        let epoch = job.epoch.map(|epoch| u64::from(epoch) + 1);
        let epochs = job.epochs.map(u64::from);
        part(epoch.map(|at| at.min(epochs.unwrap_or(at))), epochs)
    }),
    Column::wide("LOSS", |line| {
        or_dash(line.job.loss.map(|loss| format!("{loss:.3}")))
    }),
    Column::wide("TEST METRICS", |Line { job, .. }| {
        let all = job.evaluation.as_ref().map(|one| one.test_text(usize::MAX));
        // All that an older coordinator lists.
        or_dash(all.or(job.test_accuracy.map(percent)))
    }),
    Column::always("SPEED", |line| {
        let speed = line.job.images_per_second;
        or_dash(speed.filter(|speed| *speed > 0.0).map(rate))
    }),
    Column::always("AGE", |Line { job, now_unix_ms }| {
        or_dash(job.submitted_unix_ms.map(|since| age(since, *now_unix_ms)))
    }),
    Column::wide("TRAINED FOR", |Line { job, now_unix_ms }| {
        let until = job
            .paused_unix_ms
            .or(job.ended_unix_ms)
            .unwrap_or(*now_unix_ms);
        let until = until.saturating_sub(job.idle_ms);
        or_dash(job.started_unix_ms.map(|since| age(since, until)))
    }),
    Column::always("REASON", |line| {
        Cell::new(one_line(&line.job.reason_with_warnings()))
    }),
];

/// Lists jobs in the order of their submission.
pub(crate) fn ps(arguments: &PsArguments) -> anyhow::Result<ExitCode> {
    let jobs = JobsClient::new(arguments.coordinators.caller()?);
    let mut jobs = block_on(async { Ok(jobs.list_jobs(!arguments.all).await?) })?;
    if let Some(owner) = &arguments.owner {
        jobs.retain(|job| job.owner == owner.as_str());
    }
    let jobs: Vec<JobSummary> = jobs.into_iter().map(JobSummary::from).collect();
    let by_user = queue::slots_by_user(&jobs).filter(|_| arguments.output != ListForm::Json);
    match arguments.output {
        ListForm::Table => print_line(table(jobs, false)),
        ListForm::Wide => print_line(table(jobs, true)),
        ListForm::Json => {
            let next = None;
            print_line(serde_json::to_string_pretty(&JobPage { jobs, next })?);
        }
    }
    if let Some(by_user) = by_user {
        eprint_line(format_args!("slots by user: {by_user}"));
    }
    Ok(ExitCode::SUCCESS)
}

fn table(jobs: Vec<JobSummary>, is_wide: bool) -> comfy_table::Table {
    let now_unix_ms = now_unix_ms();
    let mut columns = Vec::from(COLUMNS);
    // Only where they say something, and before the reason: scripts count columns.
    let mut add = |column| columns.insert(columns.len() - 1, column);
    if jobs.iter().any(|job| job.owner.is_some()) {
        add(Column::always("OWNER", |line: &Line| {
            or_dash(line.job.owner.as_deref().map(one_line))
        }));
    }
    let scheduled = || jobs.iter().flat_map(|job| &job.scheduling);
    if scheduled().any(|job| job.priority != Priority::default().to_string()) {
        add(Column::always("PRIORITY", |line: &Line| {
            or_dash(
                line.job
                    .scheduling
                    .as_ref()
                    .map(|job| one_line(&job.priority)),
            )
        }));
    }
    if scheduled().any(|job| job.position.is_some()) {
        add(Column::always("QUEUE", |line: &Line| {
            or_dash(line.job.scheduling.as_ref().and_then(|job| job.position))
        }));
        add(Column::always("START", |Line { job, now_unix_ms }| {
            or_dash(
                job.scheduling
                    .as_ref()
                    .and_then(|job| queue::expected_start(job, *now_unix_ms)),
            )
        }));
    }
    let lines = jobs.into_iter().map(|job| Line { job, now_unix_ms });
    list(&columns, is_wide, &lines.collect::<Vec<_>>())
}

/// `1,200/5,000`, as far as it is known.
fn part(done: Option<u64>, all: Option<u64>) -> Cell {
    or_dash(done.map(|done| match all {
        Some(all) => format!("{}/{}", grouped(done), grouped(all)),
        None => grouped(done),
    }))
}

#[cfg(test)]
mod tests {
    use convoy_proto::v1;

    use super::*;

    fn lines(jobs: Vec<v1::JobSummary>, is_wide: bool) -> Vec<String> {
        let line = |job| Line {
            job: JobSummary::from(job),
            now_unix_ms: 3_600_000,
        };
        let lines: Vec<Line> = jobs.into_iter().map(line).collect();
        let table = list(&COLUMNS, is_wide, &lines).to_string();
        table
            .lines()
            .map(|line| line.trim_end().to_owned())
            .collect()
    }

    fn training() -> v1::JobSummary {
        v1::JobSummary {
            job_id: "tiny-1".to_owned(),
            number: 1,
            state: v1::JobState::Training.into(),
            reason: "generation 1 trains with 2 workers: step 1200 of 5000".to_owned(),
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
            lines(vec![training(), waiting], false),
            [
                " JOB     STATE     WORKERS  STEP         SPEED           AGE     REASON",
                " tiny-1  training  2/2      1,200/5,000  2,104 images/s  59 min  generation 1 trains with 2 workers: step 1200 of 5000",
                " tiny-2  waiting   0/1      -            -               -       waits for 1 more worker slot\u{fffd}[2J",
            ]
        );
    }

    #[test]
    fn wide_line_tells_how_well_it_learns_and_for_how_long() {
        let lines = lines(vec![training()], true);
        let words = [
            "2/5",
            "0.412",
            "accuracy 91.34 %, loss 0.2500",
            "59 min",
            "30 s",
        ];
        for word in words {
            assert!(lines[1].contains(word), "{word} is not in {lines:#?}");
        }
        assert!(lines[0].ends_with("TRAINED FOR  REASON"), "{}", lines[0]);
    }
}
