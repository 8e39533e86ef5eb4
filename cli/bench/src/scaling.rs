//! `convoy bench scaling`: measures how throughput scales, by running one spec as a separate job
//! for each worker count.

mod plot;

use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use convoy_cli::failure::UsageError;
use convoy_cli::formatting::{count, grouped, percent_roughly, rate};
use convoy_cli::result_file;
use convoy_common::spec::JobSpec;
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;
use convoy_testbed::statistics::rotation;
use serde::Serialize;
use serde_json::json;

use crate::arguments::ScalingArguments;
use crate::cluster::{JobRunner, RunningJob, job_nodes};
use crate::report::{BenchReport, table_with_headers};

/// The minimum number of steps, for both the warm-up and the measurement.
const MIN_STEPS: u64 = 3;
/// Keeps a job with a small dataset running throughout the measurement.
const MIN_EPOCHS: u32 = 100_000;
/// Job names are limited to 64 bytes, including the `-scaling` suffix.
const MAX_STEM_BYTES: usize = 56;

/// The phases of a step, in the order of [`ScalingPoint::parts_ms`].
const PARTS: [&str; 5] = ["data", "forward", "backward", "all-reduce", "update"];

/// The measurements of one job.
#[derive(Clone, Debug, Serialize)]
struct ScalingPoint {
    workers: u32,
    nodes: usize,
    /// Excludes time spent on evaluations and checkpoints.
    images_per_second: f64,
    /// Throughput per worker, relative to the job with the fewest workers.
    efficiency: f64,
    step_ms: f64,
    /// `step_ms`, split in the proportions that the workers report.
    parts_ms: [f64; PARTS.len()],
}

/// Measures each worker count, prints a table and writes the requested files.
pub(crate) async fn run(
    arguments: &ScalingArguments,
    runner: &mut JobRunner,
) -> anyhow::Result<()> {
    let report = BenchReport::for_cluster(arguments.rounds.get(), &arguments.file)?;
    if let Some(file) = &arguments.plot {
        let is_svg = file
            .extension()
            .is_some_and(|extension| extension.eq_ignore_ascii_case("svg"));
        ensure!(
            is_svg,
            UsageError::new("--plot writes SVG: use a file name that ends with .svg".to_owned())
        );
        result_file::check("--plot", file)?;
    }
    let mut counts = arguments.workers.clone();
    counts.sort_unstable();
    counts.dedup();
    let spec = prepare(arguments, &counts, runner).await?;
    // `rounds[i]` holds one measurement per round for `counts[i]` workers.
    let mut rounds = vec![Vec::new(); counts.len()];
    for index in
        (0..arguments.rounds.get() as usize).flat_map(|round| rotation(counts.len(), round))
    {
        let mut job = runner.start(&spec, counts[index]).await?;
        let point = measure(
            &mut job,
            counts[index],
            Duration::from_secs(arguments.seconds),
        )
        .await?;
        eprint_line(format_args!(
            "{}: {}",
            count(point.workers.into(), "worker"),
            rate(point.images_per_second)
        ));
        rounds[index].push(point);
        runner.clean_up().await;
    }
    let rates_by_round = Vec::from_iter(
        rounds
            .iter()
            .map(|points| Vec::from_iter(points.iter().map(|point| point.images_per_second))),
    );
    let points = medians(rounds);
    print_line(table(&points));
    if let Some(file) = &arguments.plot {
        let svg = plot::draw(&points, &spec.name);
        convoy_files::replace(file, |file| file.write_all(svg.as_bytes()))?;
        print_line(format_args!("the plot is in {}", file.display()));
    }
    report.write(json!({
        "benchmark": "scaling",
        "global_batch": spec.training.global_batch,
        "parts": PARTS,
        "rows": points,
        "images_per_second_by_round": rates_by_round,
    }))
}

/// Reads the spec, checks it against the sorted worker `counts`, and uploads its inputs.
async fn prepare(
    arguments: &ScalingArguments,
    counts: &[u32],
    runner: &JobRunner,
) -> anyhow::Result<JobSpec> {
    let mut spec: JobSpec = convoy_toml_files::read_unresolved(&arguments.spec)?;
    for workers in counts {
        spec.check_workers(*workers)?;
    }
    let (slots, max_workers) = (
        runner.slots().await?.iter().sum::<u32>(),
        counts.last().copied().unwrap_or(0),
    );
    ensure!(
        max_workers <= slots,
        "{max_workers} workers need one slot each, but the nodes have only {slots}; remove \
         {max_workers} from --workers"
    );
    spec.name = format!("{:.MAX_STEM_BYTES$}-scaling", spec.name);
    // Disable spares (standby workers), whose waiting time would distort the step times.
    spec.elastic.spares = 0;
    if spec.training.epochs < MIN_EPOCHS {
        spec.training.set_epochs(MIN_EPOCHS);
    }
    let folder = convoy_toml_files::base_folder(&arguments.spec)?;
    runner
        .upload_inputs(&mut spec, &folder, &|line| eprint_line(line))
        .await?;
    Ok(spec)
}

/// Lets the job warm up for a quarter of `duration`, then measures it for `duration`. Both phases
/// are extended until they have `MIN_STEPS` steps.
async fn measure(
    job: &mut RunningJob,
    workers: u32,
    duration: Duration,
) -> anyhow::Result<ScalingPoint> {
    let progress = |job: &RunningJob| job.view.progress.clone().unwrap_or_default();
    let step = |progress: &v1::Progress| progress.position.map_or(0, |position| position.step);
    let started = Instant::now();
    while !job.is_finished()
        && (step(&progress(job)) < MIN_STEPS || started.elapsed() < duration / 4)
    {
        job.next().await?;
    }
    // The warm-up is over. Measure from here, and sample the workers' step times on each update.
    let (first, measure_start, mut times) = (progress(job), Instant::now(), Vec::new());
    while !job.is_finished()
        && (step(&progress(job)) < step(&first) + MIN_STEPS || measure_start.elapsed() < duration)
    {
        job.next().await?;
        times.extend(
            job.view
                .workers
                .iter()
                .filter_map(|worker| worker.step_times),
        );
    }
    let last = progress(job);
    let steps = step(&last)
        .checked_sub(step(&first))
        .filter(|steps| *steps >= MIN_STEPS && !times.is_empty());
    let steps = steps.with_context(|| {
        format!(
            "job {} ended before it was measured: remove early stopping (training.patience) from \
             the spec",
            job.id
        )
    })?;
    let seconds = last.step_seconds - first.step_seconds;
    let parts_us = |times: &v1::StepTimes| {
        [
            times.data_us,
            times.forward_us,
            times.backward_us,
            times.reduction_us,
            times.update_us,
        ]
    };
    // Sum each phase over all samples. The sums serve only as proportions of `step_ms`.
    let sum_us = |part: usize| times.iter().map(|times| parts_us(times)[part]).sum::<u64>() as f64;
    let parts: [f64; PARTS.len()] = std::array::from_fn(sum_us);
    let step_ms = 1e3 * seconds / steps as f64;
    Ok(ScalingPoint {
        workers,
        nodes: job_nodes(&job.view).len(),
        images_per_second: last.samples.saturating_sub(first.samples) as f64 / seconds,
        // Filled in by `medians`.
        efficiency: 1.0,
        step_ms,
        parts_ms: parts.map(|us| step_ms * us / parts.iter().sum::<f64>().max(1.0)),
    })
}

/// Picks the median job for each worker count, and computes its efficiency.
fn medians(rounds: Vec<Vec<ScalingPoint>>) -> Vec<ScalingPoint> {
    let median = |mut points: Vec<ScalingPoint>| {
        points.sort_by(|a, b| a.images_per_second.total_cmp(&b.images_per_second));
        points.get(points.len() / 2).cloned()
    };
    let mut points = Vec::from_iter(rounds.into_iter().filter_map(median));
    let per_worker = |point: &ScalingPoint| point.images_per_second / f64::from(point.workers);
    let base = points.first().map_or(1.0, per_worker);
    for point in &mut points {
        point.efficiency = per_worker(point) / base;
    }
    points
}

fn table(points: &[ScalingPoint]) -> String {
    // An epoch is cut into equal steps, which can be smaller than the global batch.
    let images = points
        .first()
        .map_or(0.0, |point| point.images_per_second * point.step_ms / 1e3);
    let headers = ["workers", "nodes", "images/s", "efficiency", "step, ms"];
    let mut table = table_with_headers(&[headers, PARTS].concat());
    for point in points {
        let cells = [
            point.workers.to_string(),
            point.nodes.to_string(),
            grouped(point.images_per_second.round() as u64),
            percent_roughly(point.efficiency),
            format!("{:.1}", point.step_ms),
        ];
        let total_ms = point.parts_ms.iter().sum::<f64>().max(f64::MIN_POSITIVE);
        table.add_row(
            cells
                .into_iter()
                .chain(point.parts_ms.map(|ms| percent_roughly(ms / total_ms))),
        );
    }
    format!(
        "\n{images:.0} images per step. The all-reduce time excludes overlap with the backward \
         pass and includes waiting for slower workers.\n{table}"
    )
}
