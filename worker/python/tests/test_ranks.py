"""Ranks mean what they do under torchrun, on any number of workers and despite kills."""

import runpy
import sys

import pytest
from convoy_worker import interface
from convoy_worker.process.errors import ScriptError
from support.groups import Group, Worker, assert_kills_change_nothing
from support.package import CRATE
from support.projects import read_script

PROGRAMS = ["dcgan", "pool", "wgan", "sam", "moco", "simclr", "detector", "trainer"]


def write_programs(project, **parameters):
    python = {"form": "step", "sampler": True, "parameters": parameters}
    return project.write("ranks/programs.py").set(python=python, training={"global_batch": 32})


def test_every_collective_returns_what_torch_documents(project, monkeypatch):
    # The script checks its collectives only if this is set.
    monkeypatch.setenv("STEP", "0")
    project.linear(read_script("ranks/collectives.py"))
    assert Group(project, workers=2).train(1).reductions > 50


def test_ranks_may_hold_a_generator_that_has_no_state(project):
    project.linear("import random\nunused = random.SystemRandom()")
    assert Group(project).train(1).steps == 1


def test_state_may_hold_a_mutable_global(project):
    code = """
history = []
plain_setup = setup
def setup(device):
    return plain_setup(device) | {"history": history}"""
    assert Group(project.linear(code)).train(1).steps == 1


def test_long_kill_at_any_collective_changes_nothing(project):
    assert_kills_change_nothing(project.linear())


def test_long_programs_equal_ddp_after_six_steps(project):
    Group(write_programs(project, saved_step=5), workers=2).train(6)
    sys.path.insert(0, ".")
    runpy.run_path(CRATE / "tests/scripts/twin.py")["compare"]()


@pytest.mark.parametrize("program", PROGRAMS)
def test_long_program_is_unchanged_by_a_kill_at_any_collective(project, program):
    assert_kills_change_nothing(write_programs(project, programs=program))


def test_long_weights_inside_an_object_of_a_library_survive_kills(project):
    code = """
import copy, logging
plain_setup = setup
def setup(device):
    state = plain_setup(device)
    state['average'] = logging.Filter()
    state['average'].model = copy.deepcopy(state['model'].module)
    state['average'].model.register_buffer('unset', torch.empty(3), persistent=False)
    return state
def factor(state, batch, progress):
    average = state['average'].model
    assert not average.unset.any()
    average[0].weight.data.lerp_(state['model'].module[0].weight.data, 0.1)
    return 1 + average[0].weight.sum().item()"""
    assert_kills_change_nothing(project.linear(code))


def test_long_compiled_function_sees_the_rank_that_calls_it(project):
    code = """
@torch.compile(backend='eager')
def scaled_by_rank(points):
    return points.sigmoid().mean() * (1 + dist.get_rank())
def factor(state, batch, progress):
    scale = scaled_by_rank(batch[0])
    assert scale.isclose(batch[0].sigmoid().mean() * (1 + dist.get_rank()))
    return scale"""
    project.linear(code)
    assert Group(project).train(2).digest() == Group(project, workers=2).train(2).digest()


def test_switch_in_one_epoch_fails_the_checkpoint_of_the_next(project):
    code = """
def factor(state, batch, progress):
    if progress.epoch == 1:
        state['model'].module.gain = 2
    return getattr(state['model'].module, 'gain', 1)"""
    project.linear(code).set(training={"data_shards": 1})
    worker = Worker(project.spec, None)
    worker.runner.train_without_peers()
    checks = interface.create_checks(worker.runner)

    def train_epoch(epoch):
        steps = range(epoch * worker.steps_per_epoch, (epoch + 1) * worker.steps_per_epoch)
        for step in steps:
            worker.train(step, [0], 0)
        if checks.has_new_drift():
            checks.check_drift(worker.batch(steps[-1], 0), steps[-1], None)

    train_epoch(0)
    train_epoch(1)
    with pytest.raises(ScriptError, match="gain"):
        train_epoch(2)
