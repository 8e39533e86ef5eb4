//! Tests of `convoy metrics`, and of sending jobs to an MLflow server on loopback and to W&B in its
//! offline mode.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::fs;
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::CommandExt;
use std::process::Command;
use std::time::Duration;

use convoy_common::ids::JobId;
use convoy_proto::v1;
use harness::python::ScriptJob;
use harness::{Daemon, Run, TestBench, eventually, eventually_within, signal};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::job_fixture::{STEPS_PER_EPOCH, bench};
use crate::leaders::{completed_steps, start_agent};

/// Prints the runs of a tracker as JSON.
const READ_RUNS: &str = include_str!("trackers/read_runs.py");
const SECRET: &str = "s3cret-value";
/// On a busy machine, MLflow takes minutes to start, and again to store a whole job.
const TRACKER_TIMEOUT: Duration = Duration::from_secs(900);

fn parse_rows(text: &str) -> Vec<Value> {
    let lines = text.lines().filter(|line| line.starts_with('{'));
    lines
        .map(|line| serde_json::from_str(line).unwrap())
        .collect()
}

fn stdout(mut command: Command) -> String {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn rows(bench: &TestBench, job: &str) -> Vec<Value> {
    parse_rows(&stdout(bench.command(&format!("metrics {job} -o json"))))
}

fn is_evaluation(row: &Value) -> bool {
    row.get("test/accuracy").is_some()
}

#[test]
fn followed_job_with_a_kill_has_the_rows_of_an_undisturbed_one() {
    let (bench, _) = bench(2, 2);
    bench.expect("run tiny.toml --workers 1", 0, "");
    let expected = rows(&bench, "tiny-1");
    let steps = expected.iter().map(|row| row["step"].as_u64().unwrap());
    assert!(steps.eq(1..=2 * STEPS_PER_EPOCH));
    let evaluations = expected.iter().filter(|row| is_evaluation(row));
    let evaluations = evaluations.map(|row| json!([row["step"], row["epoch"]]));
    assert_eq!(Value::from_iter(evaluations), json!([[100, 1], [200, 2]]));
    assert_eq!(expected[0]["learning_rate"], 0.05);

    let run = bench.start("run tiny.toml --workers 2 --id-file id");
    let folder = bench.folder.path();
    eventually("the job has an id", || folder.join("id").exists());
    let follower = bench.start("metrics tiny-2 --follow -o json");
    let checkpoints = folder.join("checkpoints/tiny-2");
    // Finding a process takes time, in which the short job must not end.
    eventually("the workers run", || {
        run.processes("convoy-worker").len() == 2
    });
    let victim = run.processes("convoy-worker")[0];
    eventually("a step is recorded", || {
        !loss_files(&checkpoints).is_empty()
    });
    signal(victim, "KILL");
    assert_eq!(run.wait().code, Some(0));
    let followed = follower.wait();
    assert_eq!(followed.code, Some(0), "{}", followed.text);
    assert!(bench.json("describe tiny-2")["generation"].as_u64() > Some(1));
    assert!(parse_rows(&followed.text) == expected, "{}", followed.text);

    let table = stdout(bench.command("metrics tiny-2 --after 198 -o csv"));
    let header =
        "step,epoch,learning_rate,test/accuracy,test/f1,test/loss,train/accuracy,train/loss\n";
    assert!(table.starts_with(&format!("{header}199,2,0.0")), "{table}");
    assert_eq!(table.lines().count(), 3);
    assert!(rows(&bench, &format!("tiny-2 --after {}", u64::MAX)).is_empty());

    for file in loss_files(&checkpoints) {
        fs::remove_file(checkpoints.join(file)).unwrap();
    }
    let from_curve = rows(&bench, "tiny-2");
    assert_eq!(
        from_curve.iter().filter(|row| is_evaluation(row)).count(),
        2
    );
    assert!(from_curve.iter().any(|row| row["train/loss"].is_f64()));
}

fn loss_files(folder: &std::path::Path) -> Vec<std::path::PathBuf> {
    let files = harness::files_below(folder).into_iter();
    files
        .filter(|file| file.to_string_lossy().starts_with("losses-g"))
        .collect()
}

#[test]
fn tracker_without_its_library_is_refused_before_the_job_starts() {
    let bench = TestBench::new();
    let _ = bench.spec(1, crate::unchanged);
    // In its place, a module that fails as a missing one does.
    fs::write(
        bench.folder.path().join("mlflow.py"),
        "raise ImportError('absent')",
    )
    .unwrap();
    for verb in ["run", "submit"] {
        let mut command = bench.command(&format!("{verb} tiny.toml --workers 1 --track mlflow"));
        let output = command
            .env("PYTHONPATH", bench.folder.path())
            .output()
            .unwrap();
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(String::from_utf8_lossy(&output.stderr).contains("-m pip install mlflow"));
    }
    assert!(!bench.folder.path().join("checkpoints").exists());
}

#[test]
fn exporter_ends_its_run_or_gives_up_after_permanent_errors() {
    let tests = std::path::Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut command = Command::new("python3");
    command
        .arg(tests.join("processes/trackers/failing_trackers.py"))
        .env("PYTHONPATH", tests.join("../deploy/python"))
        .env("MLFLOW_TRACKING_URI", "unused");
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{errors}");
}

/// A project folder, and a tracker that has no address but ones on loopback.
struct Tracked {
    bench: TestBench,
    tracker: &'static str,
    port: u16,
    variables: BTreeMap<String, OsString>,
}

impl Tracked {
    fn new(tracker: &'static str, epochs: u32) -> Option<Self> {
        let mut variables = ScriptJob::new("")?.with_packages(&["trackers"])?.variables;
        let (bench, _) = bench(2, epochs);
        let spec = bench.folder.path().join("tiny.toml");
        let text = fs::read_to_string(&spec).unwrap();
        fs::write(spec, format!("{text}[env]\nNOTE = '{SECRET}'\n")).unwrap();
        let port = TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port();
        let address = format!("http://127.0.0.1:{port}");
        let home = bench.folder.path().join("home").display().to_string();
        let settings = [
            ("DO_NOT_TRACK", "true"),
            ("MLFLOW_DISABLE_TELEMETRY", "true"),
            ("MLFLOW_MODEL_CATALOG_URI", ""),
            ("MLFLOW_SERVER_ENABLE_JOB_EXECUTION", "false"),
            ("MLFLOW_TRACKING_URI", &address),
            // Without cached bytecode, each start of MLflow takes several times as long.
            ("PYTHONDONTWRITEBYTECODE", ""),
            ("WANDB_BASE_URL", &address),
            ("WANDB_CACHE_DIR", &home),
            ("WANDB_CONFIG_DIR", &home),
            ("WANDB_DATA_DIR", &home),
            ("WANDB_ERROR_REPORTING", "false"),
            ("WANDB_MODE", "offline"),
        ];
        variables.extend(settings.map(|(name, value)| (name.to_owned(), value.into())));
        Some(Self {
            bench,
            tracker,
            port,
            variables,
        })
    }

    fn command(&self, line: &str) -> Command {
        let mut command = self.bench.command(&line.replace("TRACKER", self.tracker));
        command.envs(&self.variables);
        command
    }

    fn python(&self) -> Command {
        let mut command = Command::new(std::env::var_os("CONVOY_PYTHON").unwrap());
        command
            .envs(&self.variables)
            .current_dir(self.bench.folder.path());
        command
    }

    /// `None` for W&B.
    fn start_server(&self) -> Option<Server> {
        let mut command = (self.tracker == "mlflow").then(|| self.python())?;
        let line = "-m mlflow server --backend-store-uri sqlite:///mlflow.db --workers 1 --host 127.0.0.1 --port";
        command
            .args(line.split(' '))
            .arg(self.port.to_string())
            .process_group(0);
        let server = Server(Daemon::start(
            command,
            &self.bench.folder.path().join("server.log"),
        ));
        eventually_within(TRACKER_TIMEOUT, "MLflow listens", || {
            TcpStream::connect(("127.0.0.1", self.port)).is_ok()
        });
        Some(server)
    }

    /// Asserts that the tracker has one run, with exactly these rows. Returns the run.
    fn assert_one_run(&self, rows: &[Value]) -> Value {
        let mut command = self.python();
        command.args(["-c", READ_RUNS, self.tracker]);
        let text = stdout(command);
        assert!(!text.contains(SECRET));
        let [run] = <[Value; 1]>::try_from(parse_rows(&text)).unwrap();
        let mut expected = BTreeMap::<&String, Vec<Value>>::new();
        for row in rows {
            for (name, value) in row
                .as_object()
                .unwrap()
                .iter()
                .filter(|entry| entry.0 != "step")
            {
                expected
                    .entry(name)
                    .or_default()
                    .push(json!([row["step"], value.as_f64()]));
            }
        }
        assert!(run["points"] == json!(expected), "{}", run["points"]);
        assert_eq!(run["parameters"]["optimizer.name"], "sgd");
        assert_eq!(run["tags"]["convoy.state"], "finished");
        assert_eq!(run["artifacts"], json!(["model.safetensors"]));
        assert_eq!(run["is_finished"], true);
        run
    }
}

/// Kills the server's whole process group on drop.
struct Server(Daemon);

impl Drop for Server {
    fn drop(&mut self) {
        let group = format!("-{}", self.0.pid());
        let _ = Command::new("kill")
            .args(["-s", "KILL", "--", &group])
            .status();
    }
}

/// The `convoy track` among the processes that have the folder of `run`.
fn exporter_pid(run: &Run) -> Option<u32> {
    run.processes("convoy").into_iter().find(|pid| {
        let line = fs::read_to_string(format!("/proc/{pid}/cmdline")).unwrap_or_default();
        line.split('\0').nth(1) == Some("track")
    })
}

fn wait_for(cluster: &Cluster, holds: impl Fn(&v1::JobView) -> bool) -> v1::JobView {
    let (jobs, job) = (
        cluster.client(),
        JobId::try_from("tiny-1".to_owned()).unwrap(),
    );
    cluster.eventually("the job gets there", || {
        cluster.block_on(jobs.describe(&job)).ok().filter(&holds)
    })
}

/// Each epoch has a timeout of its own, since on a busy machine all of them can outlast one.
fn wait_until_finished(cluster: &Cluster, epochs: u32) {
    for epoch in 1..u64::from(epochs) {
        wait_for(cluster, |view| {
            completed_steps(view) >= epoch * STEPS_PER_EPOCH
        });
    }
    wait_for(cluster, |view| view.state() == v1::JobState::Finished);
}

/// Kills one of two training workers after `step`. Returns the step of the next generation.
fn kill_after(cluster: &Cluster, step: u64) -> u64 {
    let training = |view: &v1::JobView| {
        let workers = view
            .workers
            .iter()
            .filter(|worker| worker.state == "training");
        Vec::from_iter(workers.map(|worker| worker.pid))
    };
    let view = wait_for(cluster, |view| {
        completed_steps(view) > step && training(view).len() == 2
    });
    signal(training(&view)[0], "KILL");
    completed_steps(&wait_for(cluster, |later| {
        later.generation > view.generation
    }))
}

fn assert_exporters_succeed(exporters: &mut [Daemon]) {
    eventually_within(TRACKER_TIMEOUT, "an exporter has sent the job", || {
        exporters.iter_mut().any(Daemon::has_ended)
    });
    for exporter in exporters {
        assert_eq!(exporter.wait(), Some(0), "{}", exporter.log());
    }
}

fn disturbed_job_has_the_points_of_an_undisturbed_one(tracker: &'static str) {
    const EPOCHS: u32 = 20;
    let Some(tracked) = Tracked::new(tracker, EPOCHS) else {
        return;
    };
    let (undisturbed, _) = bench(2, EPOCHS);
    let outcome = undisturbed.start("run tiny.toml --workers 1").wait_long();
    assert_eq!(outcome.code, Some(0), "{}", outcome.text);
    let expected = rows(&undisturbed, "tiny-1");

    let (server, cluster) = (tracked.start_server(), Cluster::start());
    let folder = tracked.bench.folder.path();
    let _agent = start_agent(&cluster, &tracked.bench, 2);
    let flags = format!("--coordinators {}", cluster.coordinators.endpoints());
    let command = |line: &str| tracked.command(&format!("{line} {flags}"));
    let mut submit = Run::start(
        command("submit tiny.toml --workers 2 --track TRACKER"),
        folder,
    );
    submit.wait_for_line_with("resume it with `convoy track tiny-1 --to");
    let reached = kill_after(&cluster, 150);
    stdout(command("pause tiny-1"));
    wait_for(&cluster, |view| view.state() == v1::JobState::Paused);
    eventually_within(TRACKER_TIMEOUT, "the tracker has points", || {
        let output = tracked
            .python()
            .args(["-c", READ_RUNS, tracker])
            .output()
            .unwrap();
        String::from_utf8_lossy(&output.stdout).contains("train/loss")
    });
    signal(exporter_pid(&submit).unwrap(), "KILL");

    // The job finishes while the server is away, and two exporters start at once.
    drop(server);
    let mut exporters = [1, 2].map(|number| {
        Daemon::start(
            command("track tiny-1 --to TRACKER"),
            &folder.join(format!("{number}.log")),
        )
    });
    cluster.transfer_leadership(cluster.leader() % 3 + 1);
    stdout(command("resume tiny-1"));
    kill_after(&cluster, reached + 250);
    wait_until_finished(&cluster, EPOCHS);
    let _server = tracked.start_server();
    assert_exporters_succeed(&mut exporters);
    let run = tracked.assert_one_run(&expected);
    let count = |kind: &str| {
        run["tags"]
            .as_object()
            .unwrap()
            .keys()
            .filter(|name| name.contains(kind))
            .count()
    };
    assert_eq!(
        [count("worker-lost"), count("job-paused")],
        [2, 1],
        "{}",
        run["tags"]
    );
}

#[test]
#[ignore = "starts an MLflow server twice"]
fn long_mlflow_gets_each_step_once_despite_kills_a_pause_and_its_own_absence() {
    disturbed_job_has_the_points_of_an_undisturbed_one("mlflow");
}

#[test]
#[ignore = "needs the package wandb, and trains 2,000 steps twice"]
fn long_offline_wandb_gets_each_step_once_despite_kills_and_a_pause() {
    disturbed_job_has_the_points_of_an_undisturbed_one("wandb");
}

#[test]
#[ignore = "starts an MLflow server, and waits for an absent one"]
fn long_resumed_run_ends_without_its_tracker_and_stays_one_run() {
    let Some(tracked) = Tracked::new("mlflow", 2) else {
        return;
    };
    let server = tracked.start_server();
    let run = "run tiny.toml --workers 1 --track mlflow";
    let paused = tracked.command(&format!("{run} --pause-after-epoch 1"));
    assert_eq!(
        Run::start(paused, tracked.bench.folder.path()).wait().code,
        Some(0)
    );
    drop(server);

    let mut resumed = Run::start(
        tracked.command(&format!("{run} --resume")),
        tracked.bench.folder.path(),
    );
    resumed.wait_for_line("note: sending to mlflow continues in the background");
    let _server = tracked.start_server();
    assert_eq!(resumed.wait().code, Some(0));
    tracked.assert_one_run(&rows(&tracked.bench, "tiny-1"));
}
