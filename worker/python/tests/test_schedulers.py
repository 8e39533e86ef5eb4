"""Schedulers advance when their options say so, or a message says why they don't."""

from types import SimpleNamespace

import pytest
import torch
from convoy_worker.process.errors import ScriptError
from convoy_worker.state.schedules import parse_schedule
from support.projects import assert_contains
from torch.optim import lr_scheduler

OPTIMIZER = """
schedulers = torch.optim.lr_scheduler
def optimizer(model, steps):
    sgd = torch.optim.SGD(model.parameters(), 0.1)
    return sgd, {options}"""

WRONG_OPTIONS = {
    "'every': 2": "unknown key 'every'",
    "'interval': 'batch'": "not 'batch'",
    "'frequency': '2'": "not '2'",
    "'frequency': 0": "not 0",
}


def with_options(project, options):
    return project.tiny(OPTIMIZER.format(options=options))


def interval_of(build, steps_per_epoch=25):
    """For a scheduler without options, in a job of four epochs."""
    sgd = torch.optim.SGD([torch.nn.Parameter(torch.ones(1))], 0.1)
    script = SimpleNamespace(
        provided={"epochs": 4, "steps_per_epoch": steps_per_epoch},
        training={"data_shards": 1},
        module=SimpleNamespace(),
        functions={},
        form="loss",
        loader_batch_size=None,
    )
    return parse_schedule(build(sgd), 4 * steps_per_epoch, script).interval


def with_warmup(sgd, warmup, length):
    parts = [
        lr_scheduler.LinearLR(sgd, total_iters=warmup),
        lr_scheduler.CosineAnnealingLR(sgd, length - warmup),
    ]
    return lr_scheduler.SequentialLR(sgd, parts, [warmup])


@pytest.mark.parametrize(
    "build",
    [
        lambda sgd: lr_scheduler.LambdaLR(sgd, lambda epoch: 0.1 ** (epoch // 2)),
        lambda sgd: lr_scheduler.MultiplicativeLR(sgd, lambda _: 0.9),
        lambda sgd: lr_scheduler.StepLR(sgd, 2),
        lambda sgd: lr_scheduler.CosineAnnealingLR(sgd, 200),
        lambda sgd: lr_scheduler.CosineAnnealingWarmRestarts(sgd, 10),
        lambda sgd: lr_scheduler.LinearLR(sgd, total_iters=4),
        lambda sgd: with_warmup(sgd, 5, 90),
    ],
)
def test_scheduler_that_may_count_steps_or_epochs_is_refused(build):
    with pytest.raises(ScriptError, match="counts steps or epochs"):
        interval_of(build)
    assert interval_of(build, steps_per_epoch=1) == "step"


@pytest.mark.parametrize(
    "build",
    [
        lr_scheduler.CosineAnnealingLR,
        lr_scheduler.PolynomialLR,
        lambda sgd, length: lr_scheduler.OneCycleLR(sgd, 0.1, length),
        lambda sgd, length: with_warmup(sgd, 1, length),
    ],
)
def test_length_of_a_scheduler_shows_its_interval(build):
    assert interval_of(lambda sgd: build(sgd, 100)) == "step"
    assert interval_of(lambda sgd: build(sgd, 4)) == "epoch"


def test_schedule_of_transformers_counts_steps(transformers):
    assert interval_of(lambda sgd: transformers.get_scheduler("cosine", sgd, 10, 100)) == "step"


@pytest.mark.parametrize("option", WRONG_OPTIONS)
def test_wrong_option_is_named(project, option):
    with_options(project, f"{{'scheduler': schedulers.ConstantLR(sgd), {option}}}")
    assert_contains(project.error(), WRONG_OPTIONS[option])


def test_plateau_that_counts_steps_advances_at_the_nearest_evaluation(project):
    options = "{'scheduler': schedulers.ReduceLROnPlateau(sgd), 'interval': 'step', 'frequency': 9}"
    assert_contains(with_options(project, options).refusal(), "every 10 steps instead of every 9")


def test_monitor_of_another_scheduler_gets_a_warning(project):
    scheduler = "schedulers.ConstantLR(sgd, total_iters=steps)"
    with_options(project, f"{{'scheduler': {scheduler}, 'monitor': 'accuracy'}}")
    assert_contains(project.warnings(), '"monitor" has no effect on ConstantLR')


def test_length_in_steps_makes_the_check_use_the_stated_batch(project):
    with_options(project, "schedulers.CosineAnnealingLR(sgd, T_max=4 * 80 // 40)")
    project.insert_before("def model(", "BATCH_SIZE = 10")
    assert project.choose("training.global_batch") == {"training.global_batch": 40}
