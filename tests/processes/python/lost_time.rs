//! The waits inside a script's steps count as lost time. How accurately is a matter for
//! `deploy/benchmarks/lost_time.py`.

use harness::python::ScriptJob;

/// From step 1 on, one worker sleeps in each step, and every loader in each sample.
const DELAYS: &str = "
import os, time
plain_loss, plain_sample = loss, Points.__getitem__
def loss(model, batch, progress):
    if progress.step > 0:
        if not os.path.lexists('data/slow'):
            try:
                os.symlink(str(os.getpid()), 'data/slow')
            except FileExistsError:
                pass
        if os.readlink('data/slow') == str(os.getpid()):
            time.sleep(0.01)
    return plain_loss(model, batch, progress)
def sample(self, index):
    if os.path.lexists('data/slow'):
        time.sleep(0.02)
    return plain_sample(self, index)
Points.__getitem__ = sample";

fn assert_waits_are_lost_time(flags: &str) {
    let Some(job) = ScriptJob::tiny(DELAYS) else {
        return;
    };
    std::fs::create_dir_all(job.path("data")).unwrap();
    let command = format!(
        "run train.toml --summary summary.json --workers 2 --set training.epochs=2 {flags}"
    );
    job.expect(
        &command,
        0,
        &["productive", "largest loss", "waiting for data"],
    );
    let summary = job.bench.summary();
    let whole_job = &summary["time"]["whole_job"];
    for cause in ["startup", "data_wait", "slow_workers", "evaluation"] {
        let seconds = whole_job["lost_seconds"][cause].as_f64();
        assert!(seconds > Some(0.0), "{cause}: {summary:#}");
    }
    let released_steps = summary["goodput"]["steps_seconds"].as_f64();
    assert!(whole_job["productive_seconds"].as_f64() < released_steps);
    let described = job.expect("describe train-1 -o json", 0, &[]);
    let described: serde_json::Value = serde_json::from_str(&described).unwrap();
    assert_eq!(described["time"], summary["time"]);
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_sleeping_loader_and_slow_worker_count_as_lost_time() {
    assert_waits_are_lost_time("");
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_sleeping_loader_and_slow_worker_count_as_lost_time_with_ranks() {
    assert_waits_are_lost_time("--set python.ranks=true");
}
