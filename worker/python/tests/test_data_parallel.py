"""Convoy's `DistributedDataParallel` follows the arguments of torch's, or says that it does not."""

import json
from pathlib import Path

import pytest
import torch
from support.groups import Group

# Each rank starts with its own number in a buffer, and adds 10 times that number in each step.
RANK_IN_A_BUFFER = """
def setup():
    layer = nn.Linear(8, 4)
    layer.register_buffer('own', torch.tensor([dist.get_rank()]))
    model = DistributedDataParallel(layer, {options})
    return {{'model': model, 'sgd': torch.optim.SGD(model.parameters(), 0.1)}}
def step(state, batch, progress):
    model = state['model']
    open(f'data/start-{{dist.get_rank()}}', 'w').write(str(model.module.own.item()))
    model.module.own += 10 * dist.get_rank()
    model(batch[0]).sum().backward()
    open(f'data/end-{{dist.get_rank()}}', 'w').write(str(model.module.own.item()))
"""


@pytest.mark.parametrize(
    ("options", "at_start", "after_forward"),
    [
        ("", 0, 0),
        ("broadcast_buffers=None", 0, 0),
        ("broadcast_buffers=False", 1, 11),
        ("forward_sync_buffers=False", 0, 10),
        ("broadcast_buffers=False, forward_sync_buffers=True", 0, 0),
        ("init_sync=False", 1, 0),
    ],
)
def test_buffers_of_rank_one_are_overwritten_only_when_asked(
    project, options, at_start, after_forward
):
    group = Group(project.linear(RANK_IN_A_BUFFER.format(options=options))).train(1)
    assert int(Path("data/start-1").read_text()) == at_start
    assert int(Path("data/end-1").read_text()) == after_forward
    assert group.findings() == ""


def test_only_options_that_could_change_results_are_refused(project):
    options = (
        "[], None, 0, True, False, bucket_cap_mb=1, mixed_precision=1, new=1, device_mesh=None"
    )
    project.linear(RANK_IN_A_BUFFER.format(options=options))
    (cause,) = json.loads(Group(project).refusal())["causes"]
    assert cause.endswith(
        "ignores mixed_precision, new, positional arguments after broadcast_buffers"
    )


def test_gradients_of_different_types_are_never_copied_in_one_call(project):
    """Before torch 2.11, CUDA treats all targets of such a call as the type of the first."""
    plain_copy = torch._foreach_copy_

    def copy(targets, sources):
        assert len({target.dtype for target in targets}) == 1
        plain_copy(targets, sources)

    torch._foreach_copy_ = copy
    code = """
class Mixed(nn.Sequential):
    def forward(self, points):
        return self[1](self[0](points.bfloat16()).float())
def setup():
    model = DistributedDataParallel(Mixed(nn.Linear(8, 4).bfloat16(), nn.LayerNorm(4)))
    sgd = torch.optim.SGD(model.parameters(), 0.1)
    decay = torch.optim.lr_scheduler.StepLR(sgd, 9)
    return {'model': model, 'sgd': sgd, 'decay': decay, 'seen': 0}"""
    assert Group(project.linear(code)).train(1).steps == 1
