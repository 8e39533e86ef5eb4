//! Tests of spot machines: checkpoints by time, and notices from a mock of GCP's metadata service.

mod commands;

use std::process::Command;

use convoy_stores::mock::MockBucket;
use harness::{Daemon, OUTLAST_OUTAGES, Run, Site, TestBench, binary, eventually};
use serde_json::Value;

use crate::ENDLESS_EPOCHS;
use crate::inputs::start_site;
use crate::training::free_address;

const NOTICE: &str = "the cloud is about to reclaim this spot machine";

/// The mock bucket serves its objects under any first part of a path, here `computeMetadata`.
struct Metadata(MockBucket);

impl Metadata {
    fn start() -> Self {
        let server = MockBucket::start();
        server.put("v1/instance/name", b"trainer".into());
        server.put("v1/instance/preempted", b"FALSE".into());
        Self(server)
    }

    /// The only place that adds `--spot`, so that no test asks a real metadata service.
    fn be_watched_by(&self, command: &mut Command) {
        command.args(["--spot", "gcp"]);
        command.env("CONVOY_METADATA_URL", self.0.url());
    }

    fn give_notice(&self) {
        self.0.put("v1/instance/preempted", b"TRUE".into());
    }
}

/// Starts an endless job with checkpoints in `bucket`, on a machine with empty disks.
fn start_machine(bucket: &MockBucket, metadata: &Metadata) -> (TestBench, Run) {
    let bench = TestBench::new();
    let _ = bench.spec(ENDLESS_EPOCHS, |spec| {
        spec.replace("\"checkpoints\"", "\"s3://b/runs\"") + "every_epochs = 1000000\n"
    });
    let mut command = bench.command("run tiny.toml --workers 1 --resume-or-start");
    command.envs(bucket.variables());
    metadata.be_watched_by(&mut command);
    let run = Run::start(command, bench.folder.path());
    (bench, run)
}

/// Starts an agent that watches `metadata`, and waits until its node is alive.
fn start_spot_node(site: &Site, node: &str, slots: u32, metadata: &Metadata) -> Daemon {
    let mut command = Command::new(binary("convoy-agent"));
    command
        .args(["--coordinator", &site.endpoints(), "--node-id", node])
        .args(["--slots", &slots.to_string(), "--untried", "--work-dir"])
        .arg(site.node(node))
        .args(OUTLAST_OUTAGES)
        .env_remove("CONVOY_CACHE");
    metadata.be_watched_by(&mut command);
    let agent = Daemon::start(command, &site.node(node).with_extension("log"));
    eventually("the node is alive", || site.node_state(node) == "alive");
    agent
}

#[test]
fn checkpoints_by_time_change_no_bit() {
    let bench = TestBench::new();
    let _ = bench.spec(20, |spec| spec + "every_epochs = 100\n");
    bench.expect("run tiny.toml --workers 1", 0, "finished");
    let timed = "run tiny.toml --workers 2 --set checkpoints.every_minutes=0.001";
    bench.expect(timed, 0, "finished");
    assert_eq!(bench.weights("tiny-2"), bench.weights("tiny-1"));
    let checkpoints = |job: &str| {
        let job = bench.json(&format!("describe {job}"));
        job["checkpoints"].as_array().unwrap().len()
    };
    assert_eq!(checkpoints("tiny-1"), 1);
    assert!(checkpoints("tiny-2") > 1);
}

#[test]
fn interval_of_checkpoints_can_be_changed_when_a_run_is_resumed() {
    let bench = TestBench::new();
    let _ = bench.spec(20, |spec| spec + "every_epochs = 100\n");
    let run = "run tiny.toml --workers 1";
    bench.expect(&format!("{run} --pause-after-epoch 1"), 0, "paused");
    let timed = format!("{run} --resume --set checkpoints.every_minutes=0.001");
    bench.expect(&timed, 0, "finished");
    let job = bench.json("describe tiny-1");
    let checkpoints = job["checkpoints"].as_array().unwrap();
    // Otherwise only the pause and the end are saved.
    assert!(checkpoints.len() > 2, "{checkpoints:?}");
}

#[test]
fn run_uploads_its_last_step_after_a_notice_although_the_machine_shuts_down() {
    let bucket = MockBucket::start();
    let metadata = Metadata::start();
    let (bench, mut run) = start_machine(&bucket, &metadata);
    run.wait_for_line("evaluation after step");
    let unsaved = &bench.json("describe tiny-1")["unsaved"];
    assert_eq!(unsaved["saved_step"], 0);
    assert_eq!(unsaved["needs_upload"], true);
    metadata.give_notice();
    run.wait_for_line_with(NOTICE);
    // As systemd does at a shutdown.
    for pid in run.processes("convoy") {
        let _ = Command::new("kill").arg(pid.to_string()).output();
    }
    let outcome = run.wait();
    assert_eq!(outcome.code, Some(143), "{}", outcome.text);
    let job = bench.json("describe tiny-1");
    assert_eq!(job["unsaved"]["steps"], 0, "{job}");

    let (_bench, mut next) = start_machine(&bucket, &Metadata::start());
    let step = &job["progress"]["step"];
    next.wait_for_line_with(&format!("continuing job tiny-1 after step {step},"));
}

#[test]
fn agent_hands_over_its_job_after_a_notice_and_is_forgotten() {
    let mut site = start_site(&[], ENDLESS_EPOCHS);
    let metadata = Metadata::start();
    let mut agent = start_spot_node(&site, "spot", 1, &metadata);
    site.convoy("submit photos.toml --workers 1").unwrap();
    let is_training = |job: &Value| job["workers_training"] == 1;
    site.wait_for_job("photos-1", "training", is_training);
    site.add_nodes(&["stable"], &[]);

    metadata.give_notice();
    assert_eq!(agent.wait(), Some(0), "{}", agent.last_lines());
    assert!(agent.log().contains(NOTICE), "{}", agent.last_lines());
    let job = site.wait_for_job("photos-1", "training on the other node", is_training);
    assert_eq!(job["goodput"]["rework_seconds"], 0.0, "{job}");
    eventually("the node is forgotten", || {
        site.json("nodes")["nodes"].as_array().unwrap().len() == 1
    });
}

/// Trains on two nodes until the second gets a notice. Returns their exit codes and summaries.
fn run_two_nodes_until_a_notice(flags: &str) -> [(Option<i32>, Value); 2] {
    let metadata = Metadata::start();
    let endpoint = free_address();
    let benches = [TestBench::new(), TestBench::new()];
    let start = |bench: &TestBench, is_spot: bool| {
        let _ = bench.spec(ENDLESS_EPOCHS, |spec| spec);
        let mut command = bench.command(&format!(
            "run tiny.toml --nnodes 2 --nproc-per-node 1 --rdzv-endpoint {endpoint} --insecure \
             --summary summary.json {flags}"
        ));
        if is_spot {
            metadata.be_watched_by(&mut command);
        }
        Run::start(command, bench.folder.path())
    };
    let mut stable = start(&benches[0], false);
    let spot = start(&benches[1], true);
    stable.wait_for_line("evaluation after step");
    metadata.give_notice();
    let codes = [stable, spot].map(|run| run.wait().code);
    [0, 1].map(|node| (codes[node], benches[node].summary()))
}

#[test]
#[ignore = "trains on two nodes twice"]
fn long_every_node_of_a_run_names_the_notice_and_can_exit_with_a_code_for_it() {
    for (flags, codes) in [("--plain", [1, 143]), ("--spot-exit-code 75", [75, 75])] {
        for ((code, summary), expected) in run_two_nodes_until_a_notice(flags).iter().zip(codes) {
            assert_eq!(*code, Some(expected), "{summary}");
            assert!(summary["reason"].to_string().contains(NOTICE), "{summary}");
            assert_eq!(summary["spot_notice"], true);
        }
    }
}
