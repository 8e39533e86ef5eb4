//! Tests of spot machines: checkpoints by time, and notices from a mock of GCP's metadata service.

use std::process::Command;

use convoy_stores::mock::MockBucket;
use harness::{Daemon, Run, TestBench, binary, eventually};
use serde_json::Value;

use crate::ENDLESS_EPOCHS;
use crate::inputs::start_site;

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
    let mut command = Command::new(binary("convoy-agent"));
    command
        .args(["--coordinator", &site.endpoints(), "--node-id", "spot"])
        .args(["--slots", "1", "--untried", "--work-dir"])
        .arg(site.node("spot"))
        .env_remove("CONVOY_CACHE");
    metadata.be_watched_by(&mut command);
    let mut agent = Daemon::start(command, &site.laptop().join("spot.log"));
    eventually("the node is alive", || site.node_state("spot") == "alive");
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
