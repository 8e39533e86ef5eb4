//! Runs `convoy bench` with real processes and tiny settings. Checks its reports and clean-up, not
//! its speed.

mod weak_nodes;

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use harness::python::ScriptJob;
use harness::{Run, TestFolder, convoy, eventually, signal};
use serde_json::Value;

/// Runs `convoy bench` without the PyTorch baseline, and returns its JSON report.
fn run_bench_without_python(arguments: &[&str]) -> Value {
    let without_python = ["--without-python"];
    run_bench(&[arguments, &without_python].concat()).0
}

/// Runs `convoy bench` in a temporary folder. Returns its JSON report and stdout.
fn run_bench(arguments: &[&str]) -> (Value, String) {
    let folder = TestFolder::new();
    let file = folder.path().join("figures.json");
    let output = convoy()
        .arg("bench")
        .args(arguments)
        .args(["--rounds", "1", "--json"])
        .arg(&file)
        .current_dir(folder.path())
        .output()
        .unwrap();
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
    let report = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    (report, String::from_utf8_lossy(&output.stdout).into_owned())
}

fn assert_positive_samples(samples: &Value, count: usize) {
    let samples = samples.as_array().unwrap();
    assert_eq!(samples.len(), count);
    assert!(samples.iter().all(|sample| sample.as_f64().unwrap() > 0.0));
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_allreduce_benchmark_measures_each_size_and_finds_no_wrong_sum() {
    let report =
        run_bench_without_python(&["allreduce", "--sizes", "1KiB,64KiB", "--processes", "2"]);
    assert_eq!(report["benchmark"], "allreduce");
    assert!(report["machine"]["cores"].as_u64().unwrap() > 0);
    let rows = report["rows"].as_array().unwrap();
    let sizes: Vec<_> = rows.iter().map(|row| row["bytes"].as_u64()).collect();
    assert_eq!(sizes, [Some(1_024), Some(65_536)]);
    for row in rows {
        assert_eq!(row["processes"], 2);
        let implementations = row["contenders"].as_array().unwrap();
        assert_eq!(implementations.len(), 1);
        assert_eq!(implementations[0]["name"], "convoy");
        assert_eq!(implementations[0]["wrong"], 0);
        assert_positive_samples(&implementations[0]["seconds"], 1);
    }
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_training_benchmark_measures_each_number_of_shards_with_one_and_two_workers() {
    let report = run_bench_without_python(&[
        "train",
        "--model",
        "small_cnn",
        "--batch",
        "16",
        "--steps",
        "2",
        "--shards",
        "2,8",
        "--memory",
    ]);
    let cases = report["cases"].as_array().unwrap();
    assert_eq!(cases.len(), 2);
    for (case, workers) in cases.iter().zip([1, 2]) {
        assert_eq!(case["workers"], workers);
        let outcomes = case["outcomes"].as_array().unwrap();
        let expected = [(2, "fast"), (2, "bitwise"), (8, "fast"), (8, "bitwise")];
        for (outcome, (shards, mode)) in outcomes.iter().zip(expected) {
            assert_eq!(outcome["contender"]["program"], "convoy");
            assert_eq!(outcome["contender"]["reproducibility"], mode);
            assert_eq!(outcome["contender"]["micro_batches"], shards / workers);
            assert_positive_samples(&outcome["step_seconds"][0], 2);
            assert!(outcome["loss"].as_f64().unwrap() > 0.0);
            assert!(outcome["peak_bytes"].as_u64().unwrap() > 10_000_000);
        }
        assert_eq!(outcomes.len(), expected.len());
    }
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_benchmarks_compare_tls_with_plaintext() {
    let run = |line: &str| run_bench(&Vec::from_iter(line.split(' ')));
    let (report, _) = run("allreduce --tls --sizes 64KiB --processes 2");
    let encrypted = &report["rows"][0]["contenders"][1];
    assert!(encrypted["name"] == "tls" && encrypted["wrong"] == 0);

    let (report, text) = run(
        "train --tls --model small_cnn --batch 16 --steps 2 --shards 2 --workers 2 --reproducibility bitwise",
    );
    let outcomes = &report["cases"][0]["outcomes"];
    assert_eq!(outcomes[1]["contender"]["tls"], true);
    assert_eq!(outcomes[0]["loss"], outcomes[1]["loss"]);
    assert!(text.contains("step time relative to no TLS"), "{text}");
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_end_to_end_benchmark_trains_on_the_dataset() {
    let folder = TestFolder::new();
    let data = folder.path().join("data");
    convoy_data::synthetic::write_idx_dataset(&data, 240, 40, 28, 10, 7).unwrap();
    let report = run_bench_without_python(&[
        "train",
        "--end-to-end",
        "--batch",
        "16",
        "--steps",
        "2",
        "--shards",
        "2",
        "--workers",
        "1",
        "--data",
        data.to_str().unwrap(),
    ]);
    let outcome = &report["cases"][0]["outcomes"][0];
    assert_eq!(outcome["contender"]["dataset"], true);
    assert_positive_samples(&outcome["step_seconds"][0], 2);
}

/// Runs `convoy bench` with the packages of `CONVOY_PYTHON`. Reports a skip without `package`.
fn run_bench_with_package(package: &str, arguments: &str) -> Option<(Value, String)> {
    // Benchmarks ignore PYTHONPATH, so a virtual environment must name its folders.
    let create = format!(
        "import pathlib, sys, venv; sys.path += sys.argv[1:]; import {package}; \
         venv.create('.', symlinks=True); \
         site = next(pathlib.Path().glob('lib/*/site-packages')); \
         (site / 'packages.pth').write_text('\\n'.join(sys.path))"
    );
    let venv = tempfile::tempdir().unwrap();
    let has_package = std::env::var_os("CONVOY_PYTHON").is_some_and(|python| {
        let mut python = Command::new(python);
        python.args(["-c", &create]).current_dir(venv.path());
        let tools = crate::status_api::root().join(".tools");
        python.args(["torchft", "torchft-dependencies"].map(|name| tools.join(name)));
        python.output().unwrap().status.success()
    });
    if !has_package {
        harness::report_skipped(&format!("set CONVOY_PYTHON to a Python with {package}"));
        return None;
    }
    let python = format!("--python={}/bin/python", venv.path().display());
    let arguments = arguments.split(' ').chain([python.as_str()]);
    Some(run_bench(&Vec::from_iter(arguments)))
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_training_benchmark_runs_a_script_as_a_job_and_under_ddp() {
    let arguments =
        "train --script --workers 2 --shards 4 --batch 8 --steps 2 --reproducibility bitwise";
    let Some((report, text)) = run_bench_with_package("torchvision", arguments) else {
        return;
    };
    let outcomes = &report["cases"][0]["outcomes"];
    for (index, program) in ["convoy", "pytorch", "pytorch"].into_iter().enumerate() {
        assert_eq!(outcomes[index]["contender"]["program"], program);
        assert_eq!(outcomes[index]["contender"]["micro_batches"], 2);
        assert_positive_samples(&outcomes[index]["step_seconds"][0], 2);
    }
    assert!(text.contains("resnet18.py, batch 8, 2 workers"), "{text}");
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_recovery_benchmark_kills_a_worker_of_a_script() {
    let arguments =
        "recovery --script --kills 1 --silences 0 --cuts 0 --leader-kills 0 --heartbeats-ms 1000";
    let Some((report, _)) = run_bench_with_package("torchft", arguments) else {
        return;
    };
    assert_eq!(report["script"], true);
    let outcome = &report["killed"][0]["turns"][0];
    assert_eq!(outcome["disturbed"][0]["members"], 2, "{outcome}");
}

const TINY_COORDINATOR: [&str; 8] = [
    "coordinator",
    "--without-etcd",
    "--writers",
    "8",
    "--turn-ms",
    "50",
    "--watch-s",
    "1",
];

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_coordinator_benchmark_writes_reads_kills_leaders_and_reaches_every_agent() {
    let extra_args = ["--readers", "4", "--kills", "2", "--agents", "50"];
    let (report, text) = run_bench(&[&TINY_COORDINATOR[..], &extra_args].concat());
    assert_eq!(report["benchmark"], "coordinator");
    let rows = report["rows"].as_array().unwrap();
    let cases: Vec<_> = rows
        .iter()
        .map(|row| (row["what"].as_str().unwrap(), row["clients"].as_u64()))
        .collect();
    let expected = [("write", Some(1)), ("write", Some(8)), ("read", Some(4))];
    assert_eq!(cases, expected);
    for row in rows {
        for metric in ["rate", "p50_us", "p99_us"] {
            assert_positive_samples(&row["convoy"][metric], 1);
        }
        assert!(row["etcd"].is_null());
    }
    assert_positive_samples(&report["leader_kill_gap_seconds"]["convoy"], 2);
    let agents = &report["agents"];
    assert_positive_samples(&agents["directive_seconds"], 50);
    assert!(agents["resident_bytes"].as_u64().unwrap() > 0);
    for part in ["8 writers", "4 readers", "2 kills", "50 agents"] {
        assert!(text.contains(part), "{part} is missing in {text}");
    }
}

/// The queue is long enough that the leader plans on another thread and splits its rounds into
/// parts.
#[test]
fn cluster_with_a_long_queue_assigns_all_slots_and_serves_writes() {
    let (report, text) = run_bench(&[&TINY_COORDINATOR[..], &["--queue", "400"]].concat());
    assert_eq!(report["nodes"], 40);
    assert!(report["idle_and_full_us"][1][0].as_f64().unwrap() > 0.0);
    assert!(text.contains("full, 400 jobs waiting"), "{text}");
}

const RECOVERY: [&str; 4] = ["recovery", "--without-python", "--silences", "0"];

/// Disables kills. The caller appends the number of link cuts.
const ONLY_LINK_CUTS: [&str; 5] = ["--kills", "0", "--leader-kills", "0", "--cuts"];

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_recovery_benchmark_kills_workers_and_leaders_while_the_job_continues() {
    let settings = ["--kills", "2", "--cuts", "0", "--leader-kills", "1"];
    let (report, text) = run_bench(&[&RECOVERY[..], &settings].concat());
    assert_eq!(report["benchmark"], "recovery");
    assert_eq!(report["killed"].as_array().unwrap().len(), 1);
    let outcome = &report["killed"][0]["turns"][0];
    let disturbed = outcome["disturbed"].as_array().unwrap();
    assert_eq!(disturbed.len(), 2);
    for (index, disturbed) in disturbed.iter().enumerate() {
        assert_eq!(disturbed["place"], index);
        assert_eq!(disturbed["members"], 2);
        for metric in ["seconds", "median_step_seconds"] {
            assert!(disturbed[metric].as_f64().unwrap() > 0.0, "{disturbed}");
        }
    }
    assert_eq!(outcome["joined"].as_array().unwrap().len(), 2);
    assert_eq!(outcome["unasked_losses"], 0);
    let leaders = &report["leader_killed"];
    assert_eq!(leaders["coordinator_waits"], 0);
    assert!(!leaders["after_seconds"].as_array().unwrap().is_empty());
    for part in ["2 of 2", "1 kill of the leading coordinator"] {
        assert!(text.contains(part), "{part} is missing in {text}");
    }
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_recovery_benchmark_disconnects_a_worker_if_namespaces_are_permitted() {
    let (report, text) = run_bench(&[&RECOVERY[..], &ONLY_LINK_CUTS, &["1"]].concat());
    if !can_create_namespaces() {
        assert_eq!(report["cut"], serde_json::json!([]));
        return;
    }
    let outcome = &report["cut"][0]["turns"][0];
    let disturbed = &outcome["disturbed"][0];
    assert_eq!(disturbed["members"], 2, "{outcome}");
    // A disconnected worker can only be detected by a timeout.
    assert!(disturbed["seconds"].as_f64().unwrap() > 1.0, "{outcome}");
    assert_eq!(outcome["unasked_losses"], 0);
    assert!(text.contains("cut off"), "{text}");
}

/// Whether `convoy bench` may create linked network namespaces. Reports a skip if not.
fn can_create_namespaces() -> bool {
    let mut unshare = Command::new("unshare");
    let output = unshare.args(["--net", "ip", "link"]).output();
    let is_permitted = output.is_ok_and(|output| output.status.success());
    if !is_permitted {
        harness::report_forbidden("needs root and `ip`, to make network namespaces");
    }
    is_permitted
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_killed_benchmark_leaves_no_network_links() {
    if !can_create_namespaces() {
        return;
    }
    let folder = TestFolder::new();
    let mut command = convoy();
    command
        .arg("bench")
        .args(RECOVERY)
        .args(ONLY_LINK_CUTS)
        .arg("1000");
    command.current_dir(folder.path());
    let run = Run::start(command, folder.path());
    let link = PathBuf::from(format!("/sys/class/net/convoy{}", run.pid()));
    eventually("it has a link to its networks", || link.exists());
    signal(run.pid(), "KILL");
    assert_eq!(run.wait().code, None);
    eventually("the link is gone", || !link.exists());
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_goodput_benchmark_kills_one_worker_after_another() {
    let (report, text) = run_bench(&["goodput", "--minutes", "0.1", "--every-s", "3"]);
    assert_eq!(report["benchmark"], "goodput");
    let report = &report["figures"];
    assert_eq!(report["kills"], 2);
    assert_positive_samples(&report["undisturbed_rate"], 2);
    assert_positive_samples(&report["goodput"], 1);
    assert_positive_samples(&report["recovery_seconds"], 2);
    assert!(text.contains("2 kills"), "{text}");
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_spares_benchmark_kills_and_slows_workers_and_checks_the_weights() {
    let Some(job) = ScriptJob::new("") else {
        return;
    };
    // Benchmarks ignore PYTHONPATH, so they get the tests' packages from a virtual environment.
    job.run_python(
        "import glob, sys, venv\n\
         venv.create('venv', symlinks=True)\n\
         packages = glob.glob('venv/lib/*/site-packages')[0]\n\
         open(packages + '/tests.pth', 'w').write('\\n'.join(sys.path))",
    );
    let python = job.path("venv/bin/python").display().to_string();
    let flags = "spares --cases spares,torchrun,slow-free-slot --workers 3 --load-s 0 --every-s 10 \
                 --kills 1 --python";
    let (report, text) = run_bench(&Vec::from_iter(flags.split(' ').chain([python.as_str()])));
    let rows = &report["rows"];
    for row in [&rows[0], &rows[1]] {
        assert!(row["killed"]["rate_share"].as_f64() > Some(0.0), "{row}");
    }
    assert!(rows[2]["slowed"]["seconds"].as_f64() > Some(0.0), "{rows}");
    assert_eq!(text.matches("sleep 500 ms").count(), 3, "{text}");
    assert_eq!(text.matches("passed the audit").count(), 2, "{text}");
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_interrupted_coordinator_benchmark_leaves_no_processes_or_data() {
    let folder = TestFolder::new();
    let mut command = convoy();
    command.arg("bench").args(TINY_COORDINATOR);
    command.args(["--rounds", "1000000", "--data-dir"]);
    command.arg(folder.path().join("data"));
    let mut run = Run::start(command, folder.path());
    run.wait_for_line("all members are up");
    signal(run.pid(), "INT");
    let outcome = run.wait();
    assert_eq!(outcome.code, Some(130), "{}", outcome.text);
    let no_files = std::collections::BTreeSet::new();
    assert_eq!(outcome.new_files, no_files);
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_killed_coordinator_benchmark_leaves_no_processes() {
    let folder = TestFolder::new();
    let mut command = convoy();
    command.arg("bench").args(TINY_COORDINATOR);
    command.args(["--rounds", "1000000", "--data-dir"]);
    command.arg(folder.path().join("data"));
    let mut run = Run::start(command, folder.path());
    run.wait_for_line("all members are up");
    signal(run.pid(), "KILL");
    assert_eq!(run.wait().code, None);
}

#[test]
fn missing_etcd_is_reported_with_an_install_hint() {
    let output = convoy()
        .args(["bench", "coordinator", "--etcd", "/nowhere/etcd"])
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    for part in ["/nowhere/etcd", "etcd-server", "--without-etcd"] {
        assert!(stderr.contains(part), "{part} is missing in {stderr}");
    }
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_an_interrupted_benchmark_leaves_no_process() {
    let folder = TestFolder::new();
    let mut command = convoy();
    command.args([
        "bench",
        "allreduce",
        "--sizes",
        "1KiB,4KiB",
        "--processes",
        "2",
    ]);
    command.args(["--rounds", "1000000", "--without-python"]);
    let mut run = Run::start(command, folder.path());
    run.wait_for_line("2 processes: ready");
    signal(run.pid(), "INT");
    let outcome = run.wait();
    assert_eq!(outcome.code, Some(130), "{}", outcome.text);
}

#[test]
#[ignore = "only changes of `convoy bench` need it"]
fn long_killed_allreduce_benchmark_leaves_no_processes() {
    let folder = TestFolder::new();
    let mut command = convoy();
    command.args([
        "bench",
        "allreduce",
        "--sizes",
        "1KiB,4KiB",
        "--processes",
        "3",
    ]);
    command.args(["--rounds", "1000000", "--without-python"]);
    let mut run = Run::start(command, folder.path());
    run.wait_for_line("3 processes: ready");
    signal(run.pid(), "KILL");
    assert_eq!(run.wait().code, None);
}

#[test]
fn shard_count_not_divisible_by_workers_is_rejected() {
    let output = convoy()
        .args([
            "bench",
            "train",
            "--workers",
            "3",
            "--shards",
            "3,4",
            "--batch",
            "24",
        ])
        .arg("--without-python")
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(
        stderr.contains("--shards 4 is not a multiple of the worker count 3"),
        "{stderr}"
    );
}

#[test]
fn missing_python_is_reported_before_measuring() {
    let output = convoy()
        .args(["bench", "allreduce", "--python", "/nowhere/python"])
        .output()
        .unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!(output.status.code(), Some(1), "{stderr}");
    assert!(
        stderr.contains("/nowhere/python is not a Python with PyTorch 2.11.0"),
        "{stderr}"
    );
}

#[test]
fn queue_benchmark_replays_a_trace() {
    let folder = TestFolder::new();
    let (trace, file) = (
        folder.path().join("trace.csv"),
        folder.path().join("figures.json"),
    );
    fs::write(&trace, "submit_minute,gpus,minutes\n0,2,60\n5,1,10\n").unwrap();
    let mut command = convoy();
    command
        .args(["bench", "queue", "--slots", "2", "--json"])
        .arg(&file)
        .arg(trace);
    assert!(command.output().unwrap().status.success());
    let json: Value = serde_json::from_slice(&fs::read(file).unwrap()).unwrap();
    let report = &json["figures"];
    assert_eq!(
        [&report["shrinks"], &report["pauses"], &report["growths"]],
        [1, 0, 1]
    );
    assert_eq!(report["minutes"][0].as_f64().unwrap().floor(), 10.0);
}
