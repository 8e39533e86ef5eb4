//! `convoy bench allreduce`: compares Convoy's all-reduce with PyTorch's Gloo, with itself under
//! TLS, or with a plain ring on delayed links. In each round, each competitor gets one turn of
//! timed iterations.

use std::time::Duration;

use anyhow::{Context, ensure};
use convoy_cli::worker_program::WorkerProgram;
use convoy_output::{eprint_line, print_line};
use convoy_testbed::statistics::{Spread, median, rotation, slowest};
use serde::Serialize;
use serde_json::json;

use crate::arguments::AllreduceArguments;
use crate::arguments::sizes::size_text;
use crate::group::{ProcessGroup, TurnResult};
use crate::python::Python;
use crate::report;

mod delay;
mod links;
pub(crate) mod nodes;
mod table;

const SCRIPT: &str = include_str!("allreduce.py");
/// Approximate bytes reduced per turn. Small messages are limited by `MAX_ITERATIONS` instead.
const BYTES_PER_TURN: u64 = 256 << 20;
const MAX_ITERATIONS: u64 = 300;
/// Enough for large messages, whose times vary little. Small ones need many iterations to warm up
/// pages, sockets and caches.
const MIN_ITERATIONS: u64 = 3;
/// With more processes than this, a turn has proportionally fewer iterations, since the processes
/// share one machine.
const FULL_TURN_PROCESSES: u32 = 4;
/// Most turns take a second; the margin is for delayed links and for a machine that swaps.
const TURN_TIMEOUT: Duration = Duration::from_secs(300);

/// The results for one message size and number of processes.
#[derive(Debug, Serialize)]
struct Row {
    processes: u32,
    bytes: u64,
    count: u64,
    #[serde(rename = "type")]
    dtype: &'static str,
    redop: &'static str,
    iterations: u64,
    #[serde(rename = "contenders")]
    competitors: Vec<Measurement>,
    /// The other competitor's time divided by Convoy's, per round.
    ratio: Option<Spread>,
}

/// One competitor's results in a [`Row`].
#[derive(Debug, Serialize)]
struct Measurement {
    name: &'static str,
    /// For each round, the mean time of an all-reduce on the slowest member.
    seconds: Vec<f64>,
    time_us: f64,
    /// Algorithm bandwidth: bytes divided by time.
    algbw_gb_s: f64,
    /// Bus bandwidth, the load on each link: algbw * 2 (n - 1) / n, as in nccl-tests.
    busbw_gb_s: f64,
    /// The number of elements that differ from the reference sum.
    wrong: u64,
}

/// Runs the benchmark, prints the results and writes the JSON report.
pub(crate) async fn run(arguments: &AllreduceArguments) -> anyhow::Result<()> {
    let (common, delay_ms) = (&arguments.common, arguments.delay_ms);
    let rounds = common.rounds.get();
    let report = match delay_ms.is_some() || arguments.tls {
        true => report::BenchReport::without_python(rounds, &common.file)?,
        false => report::BenchReport::start(common).await?,
    };
    // The delay relays for 64 processes need more than the usual limit of 1,024 open files.
    convoy_process::raise_open_files().context("cannot raise the open file limit")?;
    let delay = delay_ms.map(|delay_ms| format!(", with {delay_ms} ms of delay on each link"));
    let in_buckets = arguments
        .buckets
        .map(|count| format!(", in {count} buckets"));
    let conditions = in_buckets.unwrap_or_default() + &delay.unwrap_or_default();
    let buckets = arguments.buckets.unwrap_or(1);
    let (mut rows, mut descriptions) = (Vec::new(), Vec::new());
    for processes in &arguments.processes {
        let first_row = rows.len();
        let mut competitors = start(*processes, arguments, report.python()).await?;
        eprint_line(format_args!("{processes} processes: ready"));
        for bytes in &arguments.sizes.0 {
            rows.push(measure(&mut competitors, *processes, *bytes, buckets, rounds).await?);
            eprint_line(format_args!(
                "{processes} processes, {}: done",
                size_text(*bytes)
            ));
        }
        for (_, group) in competitors {
            descriptions.push(group.metadata());
            group.shutdown().await?;
        }
        print_line(format_args!(
            "\nall-reduce in place between {processes} processes on loopback{conditions}\n{}",
            table::table(&rows[first_row..])
        ));
    }
    report.write(json!({ "benchmark": "allreduce", "delay_ms": delay_ms, "buckets": buckets, "contenders": descriptions, "rows": rows }))?;
    check_sums(&rows)
}

fn check_sums(rows: &[Row]) -> anyhow::Result<()> {
    let wrong: u64 = rows
        .iter()
        .flat_map(|row| &row.competitors)
        .map(|measurement| measurement.wrong)
        .sum();
    ensure!(
        wrong == 0,
        "the all-reduce is incorrect: {wrong} numbers differ from the reference sum"
    );
    Ok(())
}

type Competitors = Vec<(&'static str, ProcessGroup)>;

async fn start(
    processes: u32,
    arguments: &AllreduceArguments,
    python: Option<&Python>,
) -> anyhow::Result<Competitors> {
    let delay_ms = arguments.delay_ms;
    let worker = WorkerProgram::find_with_libtorch()?;
    let route = |address: String| match delay_ms {
        None | Some(0) => Ok(address),
        Some(delay_ms) => {
            let relay = delay::start_relay(address.parse()?, Duration::from_millis(delay_ms));
            Ok(relay
                .context("cannot start the TCP relay for --delay-ms")?
                .to_string())
        }
    };
    // Each Convoy competitor is (name, extra flag of the worker). Besides the default there is at
    // most one variant: the plain ring or TLS.
    let plain_ring = delay_ms.map(|_| ("ring", Some("--ring-only")));
    let encrypted = arguments.tls.then_some(("tls", Some("--tls")));
    let mut competitors = Vec::new();
    for (name, flag) in [("convoy", None)]
        .into_iter()
        .chain(plain_ring.or(encrypted))
    {
        let command = || {
            let mut command = worker.command();
            command.arg("bench-allreduce").args(flag);
            command
        };
        let group = ProcessGroup::start_routed(name, processes, command, route).await?;
        competitors.push((name, group));
    }
    if let Some(python) = python {
        let gloo = ProcessGroup::start("gloo", processes, || python.command(SCRIPT)).await?;
        competitors.push(("gloo", gloo));
    }
    Ok(competitors)
}

/// Times all-reduces of `bytes` for each competitor, in an order that rotates with the round.
async fn measure(
    competitors: &mut Competitors,
    processes: u32,
    bytes: u64,
    buckets: u32,
    rounds: u32,
) -> anyhow::Result<Row> {
    // Reduce the iterations when many processes or buckets make each one slower.
    let crowding = u64::from(processes.div_ceil(FULL_TURN_PROCESSES) * buckets);
    let iterations = ((BYTES_PER_TURN / bytes).min(MAX_ITERATIONS) / crowding).max(MIN_ITERATIONS);
    let count = bytes / size_of::<f32>() as u64;
    let turn = json!({ "elements": count, "buckets": buckets, "iterations": iterations, "warm_up": iterations.div_ceil(10) });
    let mut seconds = vec![Vec::new(); competitors.len()];
    let mut wrong = vec![0; competitors.len()];
    for round in 0..rounds as usize {
        for index in rotation(competitors.len(), round) {
            let responses = competitors[index].1.run_turn(&turn, TURN_TIMEOUT).await?;
            wrong[index] += responses.iter().map(|response| response.wrong).sum::<u64>();
            let times: Vec<_> = responses
                .into_iter()
                .map(|TurnResult { seconds, .. }| seconds)
                .collect();
            seconds[index].push(slowest(&times).iter().sum::<f64>() / iterations as f64);
        }
    }
    let ratio = match seconds.as_slice() {
        [convoy, other] => Spread::from_ratios(other, convoy),
        _ => None,
    };
    let names = competitors.iter().map(|(name, _)| *name);
    let measurement = names
        .zip(seconds)
        .zip(wrong)
        .map(|((name, seconds), wrong)| Measurement::new(name, seconds, wrong, processes, bytes));
    Ok(Row {
        ratio,
        ..Row::new(processes, bytes, iterations, measurement.collect())
    })
}

impl Row {
    fn new(processes: u32, bytes: u64, iterations: u64, competitors: Vec<Measurement>) -> Self {
        Self {
            processes,
            bytes,
            count: bytes / size_of::<f32>() as u64,
            dtype: "float",
            redop: "sum",
            iterations,
            competitors,
            ratio: None,
        }
    }
}

impl Measurement {
    fn new(name: &'static str, seconds: Vec<f64>, wrong: u64, processes: u32, bytes: u64) -> Self {
        let time = median(&seconds).unwrap_or(f64::NAN);
        let algbw_gb_s = bytes as f64 / time / 1e9;
        let others = f64::from(processes - 1);
        Self {
            name,
            seconds,
            time_us: time * 1e6,
            algbw_gb_s,
            busbw_gb_s: algbw_gb_s * 2.0 * others / f64::from(processes),
            wrong,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bandwidths_are_those_of_nccl_tests() {
        let measurement = Measurement::new("convoy", vec![0.002, 0.001, 0.004], 0, 4, 2_000_000);
        assert!((measurement.time_us - 2_000.0).abs() < 1e-9);
        assert!((measurement.algbw_gb_s - 1.0).abs() < 1e-9);
        assert!((measurement.busbw_gb_s - 1.5).abs() < 1e-9);
    }
}
