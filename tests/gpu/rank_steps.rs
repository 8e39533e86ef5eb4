//! Tests of what the step of a script with ranks asks of its GPU: streams, waits and uploads.

use convoy_gpu_stand_in::{GpuCounts, StandIn};
use harness::python::ScriptJob;

use crate::python::on_custom_stand_in;

const COUNTED: &str = "
import gpu_stand_in
uncounted_step = step
def step(state, batch, progress):
    gpu_stand_in.end_step()
    return uncounted_step(state, batch, progress)
del validation_dataset, evaluate
";

/// Trains the linear script with `code` for ten steps on two ranks, and returns the counts between
/// the calls of `step`.
fn train(code: &str, workers: u32) -> Option<Vec<GpuCounts>> {
    let job = ScriptJob::linear(&format!("{code}{COUNTED}"));
    let (job, gpus) = on_custom_stand_in(job, StandIn::new().traced())?;
    job.train(&format!(
        "--gpus --workers {workers} --set training.epochs=1 --set training.data_shards=2 \
         --set training.global_batch=8"
    ));
    Some(gpus.steps())
}

const SECOND_STREAM: &str = "
def check_stream(parameter):
    assert torch.cuda.current_stream().stream_id == 0
def setup(device):
    model = DistributedDataParallel(nn.Linear(8, 4).to(device))
    model.module.bias.register_post_accumulate_grad_hook(check_stream)
    return {'model': model, 'sgd': torch.optim.SGD(model.parameters(), 0.1)}
def step(state, batch, progress):
    with torch.cuda.stream(torch.cuda.Stream()):
        logits = state['model'](batch[0])
    loss = nn.functional.cross_entropy(logits, batch[1])
    state['sgd'].zero_grad()
    loss.backward()
    state['sgd'].step()
    return loss
";

#[test]
#[ignore = "starts PyTorch"]
fn long_gradients_of_a_layer_on_a_second_stream_are_summed_on_the_default_stream() {
    train(SECOND_STREAM, 1);
}

#[test]
#[ignore = "starts PyTorch twice"]
fn long_fused_sync_batch_norm_equals_batch_norm_of_the_whole_batch() {
    train(include_str!("sync_batch_norm.py"), 2);
}

/// cuDNN seeds the dropout of an LSTM again after `set_state`, which a change of ranks calls.
const GENERATOR_RESETS: &str = "
import os
def count_reset(state, plain=torch.cuda.default_generators[0].set_state):
    os.environ['WAS_RESET'] = '1'
    plain(state)
torch.cuda.default_generators[0].set_state = count_reset
def factor(state, batch, progress):
    os.environ['WAS_RESET'] = ''
    dist.barrier()
    assert os.environ['WAS_RESET'] or progress.step < 3
    return 1.0
";

#[test]
#[ignore = "starts PyTorch twice"]
fn long_collective_resets_the_generator_of_a_rank_that_has_its_own_worker() {
    train(GENERATOR_RESETS, 2);
}

/// Averages of 64 KB each, which change in every step.
const LARGE_AVERAGES: &str = "
plain_setup = setup
def setup(device):
    averages = [torch.full([1 << 14], float(index), device=device) for index in range(50)]
    return plain_setup(device) | {'averages': averages}
def factor(state, batch, progress):
    torch._foreach_add_(state['averages'], 0.01)
    return 1.0
";

#[test]
#[ignore = "starts PyTorch twice"]
fn long_fifty_large_private_tensors_cost_no_wait_each() {
    if let Some(mut steps) = train(LARGE_AVERAGES, 2) {
        let step = steps.pop().unwrap();
        assert!(step.synchronisations <= 4 && step.waits <= 4, "{step:?}");
    }
}

/// So many tensors that a batch's uploads stand out from the few others of a step.
const WIDE_BATCHES: &str = "
def collate(samples):
    batch = torch.utils.data.default_collate(samples)
    return batch + [batch[0].clone() for _ in range(997)]
";
const BATCH_TENSORS: u64 = 1_000;

#[test]
#[ignore = "starts PyTorch"]
fn long_batches_of_two_ranks_on_one_worker_are_uploaded_once_and_ahead() {
    let Some(turns) = train(WIDE_BATCHES, 1) else {
        return;
    };
    // The turns of steps 2 to 9; the start's checks call `step` too.
    let turns = &turns[turns.len() - 2 * 8..];
    let uploads = |turn: &GpuCounts| turn.by_operator.get("upload").copied().unwrap_or(0);
    let all: u64 = turns.iter().map(uploads).sum();
    let in_background: u64 = turns.iter().map(|turn| turn.background_uploads).sum();
    assert!(in_background > 0, "{turns:?}");
    assert!(all - in_background < BATCH_TENSORS, "{turns:?}");
    // At most the batches of the last nine steps.
    assert!(in_background <= 2 * 9 * BATCH_TENSORS, "{turns:?}");
}
