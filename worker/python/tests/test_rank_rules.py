"""What makes the ranks of a script differ, or can't be saved, is refused or named in a warning."""

import pytest
import torch
from support.groups import Group, ScriptFailed
from support.projects import assert_contains

REFUSED = {
    "ranks on one worker share train.own_mean": """
def factor(state, batch, progress):
    global own_mean
    own_mean = batch[0].mean()
    dist.barrier()
    return 1 + own_mean""",
    "ranks on one worker share train.args.rank": """
import argparse
args = argparse.Namespace()
plain_setup = setup
def setup(device):
    args.rank = dist.get_rank()
    return plain_setup(device)
def factor(state, batch, progress):
    return 1 + args.rank""",
    "ranks 0 and 1 differ in 0.bias": """
def factor(state, batch, progress):
    state['model'].module[0].bias.data += dist.get_rank()
    return 1""",
    "average shares memory": """
plain_setup = setup
def setup(device):
    state = plain_setup(device)
    return state | {'average': list(state['model'].state_dict().values())}""",
    "the state entry tree contains itself": """
plain_setup = setup
def setup(device):
    tree = {'children': []}
    tree['children'].append({'parent': tree})
    return plain_setup(device) | {'tree': tree}""",
    "into prior": """
def factor(state, batch, progress):
    state['prior'] = object()
    return 1""",
    "vary but are not saved with the job's state: model.gain": """
def factor(state, batch, progress):
    if progress.step % progress.steps_per_epoch == 0:
        state['model'].module.gain = 0.5
    return getattr(state['model'].module, 'gain', 1)""",
}

WRONG_CALLS = {
    "ranks disagree": "dist.get_rank() == 3 and dist.barrier()",
    "all_reduce (SUM) of float32 [2]": "dist.all_reduce(torch.ones(1 + dist.get_rank() // 2))",
    "send() is not supported": "dist.send(torch.ones(1), 0)",
}


@pytest.mark.parametrize("phrase", REFUSED)
def test_script_is_refused_with_the_cause(project, phrase):
    assert_contains(project.linear(REFUSED[phrase]).error(), phrase)


@pytest.mark.parametrize("phrase", WRONG_CALLS)
def test_wrong_collective_fails_the_step_with_its_line(project, phrase):
    project.linear(f"def factor(state, batch, progress):\n    {WRONG_CALLS[phrase]}\n    return 1")
    with pytest.raises(ScriptFailed) as failure:
        Group(project, workers=2).step()
    assert_contains(str(failure.value), phrase, "train.py:")


def test_rank_and_optimizer_outside_the_state_are_refused(project):
    code = """
import os
RANK = int(os.environ['RANK'])
plain_setup = setup
def setup(device):
    state = plain_setup(device)
    adam = torch.optim.Adam(state['model'].parameters())
    return state | {'update': lambda: adam.step()}
plain_step = step
def step(state, batch, progress):
    losses = plain_step(state, batch, progress)
    state['update']()
    return losses"""
    refusal = Group(project.linear(code)).train(2).refusal()
    assert_contains(refusal, "train.RANK is 0 for all ranks", "the Adam in train.py:")


@pytest.mark.skipif(not hasattr(torch.jit, "script"), reason="this torch has no TorchScript")
def test_torchscript_function_gives_the_same_gradients_in_each_call(project):
    code = """
@torch.jit.script
def mixture(values):
    share = values.sigmoid()
    return (share * values.cos() + (1 - share) * values.tanh()).pow(2).sum()
def factor(state, batch, progress):
    return mixture(state['model'].module[0].weight)"""
    assert project.linear(code).findings() == ""


def test_memory_is_measured_if_autograd_saves_a_tensor_without_storage(project):
    code = """
from torch.distributed._functional_collectives import AsyncCollectiveTensor
def factor(state, batch, progress):
    weight = state['model'].module[0].weight
    return (weight * AsyncCollectiveTensor(torch.ones_like(weight))).sum()"""
    assert project.linear(code).validate()["bytes_per_sample"]


def test_long_collective_after_the_update_adds_no_memory(project):
    wide = """
def setup(device):
    model = DistributedDataParallel(nn.Sequential(nn.Linear(8, 100_000), nn.Linear(100_000, 4)))
    sgd = torch.optim.SGD(model.parameters(), 1e-6)
    decay = torch.optim.lr_scheduler.ExponentialLR(sgd, 0.99)
    return {'model': model, 'sgd': sgd, 'decay': decay, 'seen': 0}"""
    broadcast = """
plain_step = step
def step(state, batch, progress):
    losses = plain_step(state, batch, progress)
    dist.broadcast(torch.zeros(1), src=1)
    return losses"""

    def estimate(*code):
        (note,) = [note for note in project.linear(*code).validate()["notes"] if " MB " in note]
        return note

    assert estimate(wide, broadcast) == estimate(wide)


def test_rank_that_is_read_during_the_import_is_refused(project):
    project.linear("first = dist.get_rank() * 10")
    assert_contains(Group(project).refusal(), "get_rank() in train.py", "0 for all ranks")
