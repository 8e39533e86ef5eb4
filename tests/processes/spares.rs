//! Spares take over from lost and slow workers and give way to other jobs, and no job holds a slot
//! for nothing. None of that changes a job's result.

use std::fs;

use convoy_proto::v1;
use harness::python::ScriptJob;
use harness::{Site, signal};
use serde_json::Value;

use crate::job_fixture::{JobShape, SPEC_FILE, TrainingJob, bench};

/// Waits for two owners of shards and a spare with the state, none of which has the pid `killed`.
fn wait_for_spare(training: &TrainingJob, killed: u32) -> [v1::WorkerView; 3] {
    let members: [v1::WorkerView; 3] = training.wait_until("a spare", |view| {
        let workers = view.workers.iter().filter(|worker| worker.pid != killed);
        let in_state = |state| workers.clone().filter(move |worker| worker.state == state);
        let members = Vec::from_iter(in_state("training").chain(in_state("spare")).cloned());
        members.try_into().ok()
    });
    harness::eventually("the spare has the state", || {
        !steps_behind_at_handovers(&members[2]).is_empty()
    });
    members
}

/// For each handover that `worker` took part in, how many steps its own state lacked.
fn steps_behind_at_handovers(worker: &v1::WorkerView) -> Vec<u64> {
    let log = fs::read_to_string(&worker.log_path).unwrap();
    // The last line may still be incomplete.
    let lines = log
        .split_inclusive('\n')
        .filter(|line| line.ends_with('\n'));
    let fields = lines.flat_map(str::split_whitespace);
    let values = fields.filter_map(|field| field.strip_prefix("steps_behind="));
    values.map(|value| value.parse().unwrap()).collect()
}

#[test]
fn spare_takes_the_shards_of_a_killed_worker_and_a_killed_spare_is_replaced() {
    // With one shard each, none moves to a worker that happens to be faster.
    let training = TrainingJob::start_with_spare(JobShape {
        epochs: 16,
        ..JobShape::new(2, 2)
    });
    let [victim, survivor, spare] = wait_for_spare(&training, 0);
    assert_eq!((spare.shards.len(), spare.shard_us), (0, 0));
    let expected = [(survivor.pid, survivor.shards), (spare.pid, victim.shards)];
    let mut killed = victim.pid;
    for _ in ["an owner", "the new spare"] {
        signal(killed, "KILL");
        let [first, second, new_spare] = wait_for_spare(&training, killed);
        assert_eq!(
            [first, second].map(|owner| (owner.pid, owner.shards)),
            expected
        );
        assert_eq!(new_spare.rank, 0);
        killed = new_spare.pid;
    }
    // The first spare kept up once it had the state. A kill during the all-reduce can still let one
    // survivor complete a step that the other one then receives.
    let lags = steps_behind_at_handovers(&spare);
    assert!(lags[1..].iter().all(|steps| *steps <= 1), "{lags:?}");
    let survivors = training.worker_processes();
    assert_eq!(training.finish(&survivors).rework_seconds, 0.0);
}

#[test]
fn run_that_is_resumed_with_other_workers_keeps_its_spare() {
    let (bench, _) = bench(2, 1_000);
    let spec = bench.folder.path().join(SPEC_FILE);
    for workers in [2, 1, 2] {
        let mut run = bench.run(&spec, workers, &["--spares", "1", "--resume-or-start"]);
        let is_complete = |line: &str| {
            line.contains(&format!("with {workers} worker")) && line.contains("1 of 1 spare")
        };
        while !is_complete(run.wait_for_line("training")) {}
        signal(run.pid(), "TERM");
        let outcome = run.wait();
        assert_eq!(outcome.code, Some(143), "{}", outcome.text);
    }
}

/// While the folder `brake` exists, a shard takes the time of a GPU's, and four times as long for
/// each pid in it.
const PACED_LOSS: &str = "
import os, time
plain_loss = loss
def loss(model, batch, progress, brake=''):
    if os.path.exists(brake):
        time.sleep(1.6 if os.path.exists(f'{brake}/{os.getpid()}') else 0.4)
    return plain_loss(model, batch, progress)";

/// 600 steps, which last for four minutes with the brake.
const SIZE: &str = "--set python.parameters.samples=3600 --set training.global_batch=24";

/// A job with one data shard for each worker, on nodes with one slot.
struct PacedJob {
    script: ScriptJob,
    site: Site,
    settings: String,
}

impl PacedJob {
    fn submit(nodes: usize, workers: u32, spares: u32) -> Option<Self> {
        let script = ScriptJob::tiny(PACED_LOSS)?;
        let site = Site::start(&["n1", "n2", "n3", "n4", "n5", "n6"][..nodes]);
        for file in ["train.py", "train.toml"] {
            fs::copy(script.path(file), site.laptop().join(file)).unwrap();
        }
        let brake = script.path("brake");
        fs::create_dir(&brake).unwrap();
        let settings = format!(
            "{SIZE} --set training.data_shards={workers} --set python.parameters.brake={}",
            brake.display()
        );
        site.convoy(&format!(
            "submit train.toml --workers {workers} --spares {spares} {settings}"
        ))
        .unwrap();
        Some(Self {
            script,
            site,
            settings,
        })
    }

    /// Waits until the job has only these members, and returns the owners of shards.
    fn wait_for_size(&self, owners: usize, spares: usize) -> Vec<Value> {
        let description = format!("{owners} workers and {spares} spares");
        let view = self.site.wait_for_job("train-1", &description, |view| {
            ["training", "spare"].map(|state| workers_in(view, state).len()) == [owners, spares]
        });
        workers_in(&view, "training")
    }

    /// Runs a job of one worker to its end.
    fn run_other_job(&self) {
        self.site
            .convoy("submit train.toml --workers 1 --priority low")
            .unwrap();
        self.wait_for_end("train-2");
    }

    fn events(&self) -> String {
        let output = self.site.command("events -o json --since-event 0").output();
        String::from_utf8(output.unwrap().stdout).unwrap()
    }

    fn wait_for_end(&self, job: &str) -> Value {
        self.site
            .wait_for_job(job, "the end", |view| view["state"] == "finished")
    }

    fn finish(self) {
        fs::remove_dir_all(self.script.path("brake")).unwrap();
        let view = self.wait_for_end("train-1");
        let reference = self.script.train(&format!("--workers 1 {}", self.settings));
        let last = view["checkpoints"].as_array().unwrap().last().unwrap();
        assert_eq!(last["weights_sha256"], reference["weights_sha256"]);
        assert_eq!(view["goodput"]["rework_seconds"], 0.0);
        assert_eq!(self.site.json("audit train-1")["clean"], true);
    }
}

impl Drop for PacedJob {
    fn drop(&mut self) {
        if std::thread::panicking() {
            println!("{}\n{}", self.site.json("describe train-1"), self.events());
        }
    }
}

fn workers_in(view: &Value, state: &str) -> Vec<Value> {
    let workers = view["workers"].as_array().into_iter().flatten();
    workers
        .filter(|worker| worker["state"] == state)
        .cloned()
        .collect()
}

fn check_slow_worker_is_replaced(spares: u32) {
    let Some(job) = PacedJob::submit(4, 3, spares) else {
        return;
    };
    let before = job.wait_for_size(3, spares as usize);
    let slow = &before[1];
    job.script.write(&format!("brake/{}", slow["pid"]), "");
    let view = job.site.wait_for_job("train-1", "the replacement", |view| {
        let owners = workers_in(view, "training");
        owners.len() == 3 && owners.iter().all(|owner| owner["pid"] != slow["pid"])
    });
    let after = workers_in(&view, "training");
    assert_eq!(
        [&after[0]["pid"], &after[1]["pid"]],
        [&before[0]["pid"], &before[2]["pid"]]
    );
    assert_ne!(after[2]["node"], slow["node"]);
    let events = job.events();
    assert!(events.contains("worker-slow"), "{events}");
    job.finish();
}

#[test]
#[ignore = "a worker must be slow for 15 s"]
fn long_slow_worker_is_replaced_by_a_spare() {
    check_slow_worker_is_replaced(1);
}

#[test]
#[ignore = "a worker must be slow for 15 s"]
fn long_slow_worker_is_replaced_on_a_free_slot() {
    check_slow_worker_is_replaced(0);
}

#[test]
#[ignore = "starts PyTorch six times"]
fn long_spare_gives_its_slot_to_a_job_of_lower_priority_and_returns() {
    let Some(job) = PacedJob::submit(3, 2, 1) else {
        return;
    };
    let pids = || {
        Vec::from_iter(
            job.wait_for_size(2, 1)
                .iter()
                .map(|owner| owner["pid"].clone()),
        )
    };
    let before = pids();
    job.run_other_job();
    assert_eq!(pids(), before);
    job.finish();
}

#[test]
#[ignore = "a job keeps each size for 30 s"]
fn long_job_without_a_slot_for_a_lost_worker_frees_useless_slots_and_grows_back() {
    let Some(mut job) = PacedJob::submit(6, 6, 0) else {
        return;
    };
    job.wait_for_size(6, 0);
    job.site.kill("n1");
    // Five workers would need two shards' time for a step too. The fourth covers the next loss, and
    // computes, since the script has not asked for spares.
    job.wait_for_size(4, 0);
    job.run_other_job();
    job.site.add_nodes(&["n7"], &[]);
    job.wait_for_size(6, 0);
    job.finish();
}
