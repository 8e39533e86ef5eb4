//! A script's sampler chooses its samples, and the audit counts each planned draw.

use harness::python::ScriptJob;

use super::run_with_worker_package;

const SAMPLER: &str = "--set python.sampler=true";

#[test]
#[ignore = "starts PyTorch"]
fn long_sampler_that_is_seeded_from_the_clock_draws_the_same_whenever_that_advances() {
    run_with_worker_package(include_str!("sampler_seeds.py"));
}

#[test]
#[ignore = "starts PyTorch eight times"]
fn long_weighted_sampler_is_obeyed_and_unchanged_by_faults() {
    let code = "
def sampler(dataset):
    return torch.utils.data.WeightedRandomSampler([index % 2 for index in range(len(dataset))], 85)
plain_loss = loss
def loss(model, batch, progress):
    assert len(batch[2]) == 4 and (batch[2] % 2 == 1).all()
    return plain_loss(model, batch, progress)";
    if let Some(job) = ScriptJob::tiny(code) {
        job.assert_faults_change_nothing(SAMPLER);
        job.expect("audit train-2", 0, &["each of 320 planned draws"]);
    }
}

#[test]
#[ignore = "starts PyTorch five times"]
fn long_new_takes_the_shards_from_a_batch_sampler() {
    let code = "
def sampler(dataset):
    return [[start, start + 1, start + 2] for start in (3 * torch.randperm(26)).tolist()]
plain_loss = loss
def loss(model, batch, progress):
    assert (batch[2] % 3).tolist() == [0, 1, 2]
    return plain_loss(model, batch, progress)";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    let phrases = ["needs python.sampler = true", "global batch of 6"];
    job.expect("new train.py --out new.toml --workers 2", 0, &phrases);
    job.expect("run new.toml --workers 1", 0, &["exactly once"]);
}

#[test]
#[ignore = "starts PyTorch three times"]
fn long_job_by_steps_may_have_shards_of_one_sample() {
    let code = "
model = lambda: nn.Linear(8, 4)
optimizer = lambda model, steps: torch.optim.SGD(model.parameters(), 0.1)
del evaluate
def loss(model, batch, progress):
    assert len(batch[0]) == 1 or not model.training
    assert progress.steps == 47
    return nn.functional.cross_entropy(model(batch[0]), batch[1])";
    let Some(job) = ScriptJob::tiny(code) else {
        return;
    };
    let flags = "--set training.steps=47 --set training.evaluate_every_steps=15 \
                 --set training.global_batch=4 --set training.drop_last=true";
    let reference = job.train(&format!("--workers 1 {flags}"));
    let summary = job.train(&format!("--workers 2 {flags}"));
    assert_eq!(summary["weights_sha256"], reference["weights_sha256"]);
    job.expect("audit train-2", 0, &["each of 188 planned draws"]);
}

#[test]
#[ignore = "starts PyTorch five times"]
fn long_new_keeps_the_batches_of_p_classes_by_k_images_whole() {
    let code = "
class Triples:
    p, k = 2, 3
    def __iter__(self):
        return (3 * group + offset for group in torch.randperm(26).tolist() for offset in range(3))
def sampler(dataset):
    return Triples()";
    if let Some(job) = ScriptJob::tiny(code) {
        job.expect(
            "new train.py --out new.toml --workers 2",
            0,
            &["global batch of 12"],
        );
    }
}

#[test]
#[ignore = "starts PyTorch"]
fn long_sampler_that_reads_its_rank_from_the_environment_runs_for_each() {
    let code = "
import os
def sampler(dataset):
    return range(int(os.environ['RANK']), len(dataset), int(os.environ['WORLD_SIZE']))
def factor(state, batch, progress):
    # The checks at the start give a rank the batches of others.
    assert progress.step == 0 or (batch[2] % 4 == dist.get_rank()).all()
    return 1";
    if let Some(job) = ScriptJob::linear(code) {
        let run = format!("run train.toml --workers 1 {SAMPLER}");
        job.expect(&run, 0, &["each of 320 planned draws"]);
    }
}

#[test]
#[ignore = "starts PyTorch for each case"]
fn long_sampler_that_is_seeded_from_its_rank_draws_for_each() {
    let own_generator = "
import random
def sampler(dataset):
    generator = torch.Generator().manual_seed(random.getrandbits(31) + dist.get_rank())
    return torch.utils.data.RandomSampler(dataset, num_samples=16, generator=generator)";
    let global_generator = "
def sampler(dataset):
    torch.manual_seed(dist.get_rank())
    return torch.utils.data.RandomSampler(dataset, num_samples=16)";
    let beside_other_generators = "
import numpy, random
draws_by_pass = {}
class Draws(torch.utils.data.Sampler):
    def __init__(self):
        self.own = numpy.random.default_rng(dist.get_rank())
        self.unseeded = [numpy.random.default_rng(), numpy.random.RandomState(), random.Random()]
    def __len__(self):
        return 16
    def __iter__(self):
        # Convoy gives these, and `random` itself, one seed for all ranks.
        draws = [generator.random() for generator in self.unseeded]
        assert draws == draws_by_pass.setdefault(random.random(), draws)
        return iter(self.own.integers(80, size=16).tolist())
def sampler(dataset):
    return Draws()";
    for code in [own_generator, global_generator, beside_other_generators] {
        if let Some(job) = ScriptJob::linear(code) {
            let run = format!("run train.toml --workers 1 {SAMPLER}");
            let text = job.expect(&run, 0, &["each of 256 planned draws"]);
            for warning in ["the same samples", "repeats the same"] {
                assert!(!text.contains(warning), "{text}");
            }
        }
    }
}

#[test]
#[ignore = "starts PyTorch"]
fn long_pairs_of_ranks_that_share_a_seed_draw_the_same_samples() {
    let code = "
import random
def sampler(dataset):
    generator = torch.Generator().manual_seed(random.getrandbits(31) + dist.get_rank() // 2)
    return torch.utils.data.RandomSampler(dataset, num_samples=16, generator=generator)
def factor(state, batch, progress):
    # The checks at the start give a rank the batches of others.
    if progress.step == 1:
        sums = [None] * 4
        dist.all_gather_object(sums, batch[0].sum().item())
        print('first rank with each batch:', [sums.index(value) for value in sums], flush=True)
    return 1";
    if let Some(job) = ScriptJob::linear(code) {
        let run = format!("run train.toml --workers 1 {SAMPLER}");
        job.expect(&run, 0, &["each of 256 planned draws"]);
        let logs = job.logs();
        assert!(logs.contains("each batch: [0, 0, 2, 2]"), "{logs}");
    }
}

#[test]
#[ignore = "starts PyTorch"]
fn long_ranks_that_draw_the_same_samples_get_a_warning() {
    let code = "
del validation_dataset
dataset = lambda: {(index, rank): (torch.ones(8), 0) for index in range(20) for rank in range(4)}
def sampler(dataset):
    return [(index, dist.get_rank()) for index in torch.randperm(20).tolist()]";
    if let Some(job) = ScriptJob::linear(code) {
        let run = format!("run train.toml --workers 1 {SAMPLER}");
        job.expect(&run, 0, &["gives ranks 0 and 1 the same samples"]);
    }
}

#[test]
#[ignore = "starts PyTorch"]
fn long_endless_sampler_with_a_fixed_seed_is_refused() {
    let code = "
def sampler(dataset):
    generator = random.Random(0)
    while True:
        yield generator.randrange(len(dataset))";
    if let Some(job) = ScriptJob::tiny(code) {
        let validate = format!("validate train.toml {SAMPLER}");
        job.expect(&validate, 1, &["never reach the remaining samples"]);
    }
}
