//! Ordinary failures on a GPU: a label out of range, and no memory in a step or in validation. Each
//! must end the job with one error that names the step.

use convoy_gpu_stand_in::StandIn;
use harness::python::{EXAMPLE_PACKAGES, ScriptJob, assert_same_results};

use crate::gpus::{Gpus, real_gpu_count};
use crate::python::{on_custom_stand_in, on_gpus};

const ASSERTION: &str = "a GPU kernel failed an assertion";
const IN_STEP: &str = "In step 8";
const IN_EVALUATION: &str = "In the evaluation after step 10";

/// Runs the job, and asserts that its only error has these `phrases`. Returns the output.
fn assert_fails_with(job: &ScriptJob, workers: u32, phrases: &[&str]) -> String {
    let line = format!("run train.toml --gpus --workers {workers} --verbose");
    let text = job.expect(&line, 1, &[]);
    let (_, error) = text.split_once("\nerror: ").unwrap();
    assert!(!error.contains("\nerror: "), "{text}");
    for phrase in phrases {
        assert!(error.contains(phrase), "{phrase:?} is not in:\n{error}");
    }
    println!("error: {error}");
    text
}

fn assert_label_fails_at_once(job: &ScriptJob, workers: u32, place: &str) {
    let phrases = [ASSERTION, "probably out of range", place];
    let text = assert_fails_with(job, workers, &phrases);
    assert_eq!(text.matches("worker 0 started").count(), 1, "{text}");
}

fn assert_memory_runs_out(job: &ScriptJob, workers: u32, place: &str) {
    let phrases = [
        "[out-of-memory]",
        "Tried to allocate",
        "training.data_shards",
        "torch.empty(1 << 50",
        place,
    ];
    assert_fails_with(job, workers, &phrases);
}

/// For the form "loss". Only some shards have a bad label.
const BAD_LABEL_IN_LOSS: &str = "
plain_loss = loss
def loss(model, batch, progress):
    points, labels, indexes = batch
    if progress.step == 7:
        labels = labels + 4 * (indexes % 8 == 0)
    return plain_loss(model, (points, labels, indexes), progress)
";

/// For the form "step". Only one rank has a bad label.
const BAD_LABEL_IN_STEP: &str = "
plain_step = step
def step(state, batch, progress):
    if progress.step == 7 and dist.get_rank() == 2:
        batch = batch[0], batch[1] + 4
    return plain_step(state, batch, progress)
";

const BAD_LABEL_IN_VALIDATION: &str = "
plain_evaluate = evaluate
def evaluate(model, batch, progress):
    return plain_evaluate(model, (batch[0], batch[1] + 4 * (progress.step == 9), batch[2]))
";

#[test]
#[ignore = "starts PyTorch three times"]
fn long_label_out_of_range_in_a_loss_fails_the_job_at_once() {
    if let Some((job, _gpus)) = on_gpus(ScriptJob::tiny(BAD_LABEL_IN_LOSS)) {
        assert_label_fails_at_once(&job, 1, IN_STEP);
        assert_label_fails_at_once(&job, 2, IN_STEP);
    }
}

#[test]
#[ignore = "starts PyTorch three times"]
fn long_label_out_of_range_in_one_rank_fails_the_job_at_once() {
    if let Some((job, _gpus)) = on_gpus(ScriptJob::linear(BAD_LABEL_IN_STEP)) {
        assert_label_fails_at_once(&job, 1, IN_STEP);
        assert_label_fails_at_once(&job, 2, IN_STEP);
    }
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_label_out_of_range_in_validation_fails_the_job_at_once() {
    if let Some((job, _gpus)) = on_gpus(ScriptJob::tiny(BAD_LABEL_IN_VALIDATION)) {
        assert_label_fails_at_once(&job, 2, IN_EVALUATION);
    }
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_model_with_too_few_classes_fails_the_check_and_the_start() {
    let code = "
def loss(model, batch, progress):
    return nn.functional.cross_entropy(model.layers(batch[0])[:, :1], batch[1])";
    if let Some((job, _gpus)) = on_gpus(ScriptJob::tiny(code)) {
        job.expect("validate train.toml --gpus", 1, &[ASSERTION]);
        assert_label_fails_at_once(&job, 1, "number the classes from 0");
    }
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_assertion_is_recognized_in_an_error_of_cublas_and_in_a_destructor() {
    let symptoms = [
        ("model.layers[0](batch[0])", "CUBLAS_STATUS_ALLOC_FAILED"),
        ("batch.clear()", "Kernels.cu"),
    ];
    for (statement, phrase) in symptoms {
        let code = format!(
            "
def loss(model, batch, progress):
    value = nn.functional.cross_entropy(
        model.layers(batch[0]), batch[1] + 4 * (progress.step == 7), reduction='none'
    )
    if progress.step == 7:
        {statement}
    return value"
        );
        let stand_in = StandIn::new().reports_assertions_early();
        if let Some((job, _gpus)) = on_custom_stand_in(ScriptJob::tiny(&code), stand_in) {
            let text = assert_fails_with(&job, 1, &[ASSERTION, IN_STEP, phrase]);
            assert!(!text.contains("out of memory"), "{text}");
        }
    }
}

/// Rank 1 dies in step 8. Rank 0 then gives `BCELoss` a NaN, as `SyncBatchNorm` may compute it from
/// an unfinished collective.
const NAN_AFTER_LOST_WORKER: &str = "
import contextlib, os, pathlib, signal, sys, time
def factor(state, batch, progress):
    armed, waiting = pathlib.Path('data/armed'), pathlib.Path('data/waiting')
    if progress.step != 7 or not armed.exists():
        return 1.0
    if dist.get_rank() == 1:
        while not waiting.exists():
            time.sleep(0.01)
        armed.unlink()
        os.kill(os.getpid(), signal.SIGKILL)
    waiting.touch()
    peers = sys.modules['convoy_worker.distributed.rank'].Rank.current.lockstep.peers
    with contextlib.suppress(sys.modules['convoy_native'].GroupBroken):
        while True:
            peers.check()
            time.sleep(0.01)
    scores = torch.full([4], torch.nan, device='cuda')
    return nn.functional.binary_cross_entropy(scores, torch.ones_like(scores))
";

#[test]
#[ignore = "starts PyTorch five times"]
fn long_assertion_after_a_lost_worker_changes_nothing() {
    let Some((job, _gpus)) = on_gpus(ScriptJob::linear(NAN_AFTER_LOST_WORKER)) else {
        return;
    };
    let flags = "--gpus --set training.epochs=2 --set training.data_shards=2";
    let reference = job.train(&format!("{flags} --workers 1"));
    job.write("data/armed", "");
    assert_same_results(&job.train(&format!("{flags} --workers 2")), &reference);
    let logs = job.logs();
    assert!(logs.contains("had lost a worker"), "{logs}");
}

#[test]
#[ignore = "starts PyTorch three times"]
fn long_step_without_memory_is_named_in_the_error() {
    let code = "
plain_loss = loss
def loss(model, batch, progress):
    if progress.step == 7:
        torch.empty(1 << 50, device='cuda')
    return plain_loss(model, batch, progress)";
    if let Some((job, _gpus)) = on_gpus(ScriptJob::tiny(code)) {
        assert_memory_runs_out(&job, 1, IN_STEP);
    }
}

#[test]
#[ignore = "starts PyTorch many times"]
fn long_step_in_which_one_rank_has_no_memory_is_named_in_the_error() {
    let code = "
def factor(state, batch, progress):
    if progress.step == 7 and dist.get_rank() == 2:
        torch.empty(1 << 50, device='cuda')
    return 1.0";
    if let Some((job, _gpus)) = on_gpus(ScriptJob::linear(code)) {
        assert_memory_runs_out(&job, 2, "In step 8, data shard 2");
    }
}

#[test]
#[ignore = "starts PyTorch many times"]
fn long_validation_without_memory_is_named_in_the_error() {
    let code = "
plain_evaluate = evaluate
def evaluate(model, batch, progress):
    if progress.step == 9:
        torch.empty(1 << 50, device='cuda')
    return plain_evaluate(model, batch)";
    if let Some((job, _gpus)) = on_gpus(ScriptJob::tiny(code)) {
        assert_memory_runs_out(&job, 2, IN_EVALUATION);
    }
}

/// A job of `failing_trainer.py`, whose datasets are on the GPU.
fn trainer_job(fault: &str) -> Option<(ScriptJob, Gpus)> {
    let mut job = ScriptJob::new(include_str!("failing_trainer.py"))?;
    // A machine with real GPUs has Lightning itself.
    if real_gpu_count().is_none() {
        job = job.with_packages(EXAMPLE_PACKAGES)?;
    }
    let (job, gpus) = on_gpus(Some(job))?;
    std::fs::remove_file(job.path("train.toml")).unwrap();
    let line = format!("new train.py --gpus --workers 1 -- {fault}");
    job.expect(&line, 0, &[]);
    Some((job, gpus))
}

#[test]
#[ignore = "needs more packages"]
fn long_trainer_with_a_label_out_of_range_fails_at_once() {
    if let Some((job, _gpus)) = trainer_job("label") {
        assert_label_fails_at_once(&job, 1, IN_STEP);
    }
}

#[test]
#[ignore = "needs more packages"]
fn long_trainer_without_memory_in_validation_names_the_step() {
    if let Some((job, _gpus)) = trainer_job("memory") {
        assert_memory_runs_out(&job, 1, "step 10");
    }
}
