"""Weights that have become NaN or infinite fail the job, before they reach a checkpoint."""

import json

import pytest
import torch
from convoy_worker import interface
from convoy_worker.process.errors import ScriptError
from support import groups

AVERAGE = """
def model():
    network = Network(0.0)
    network.average = nn.Parameter(torch.ones(2), requires_grad=False)
    network.register_buffer('mask', torch.tensor([0, -torch.inf]))
    network.register_buffer('lowest', torch.full([2], torch.inf))
    return network
def after_step(model, progress):
    model.lowest[0] = progress.step
    if progress.step == 2:
        model.average.copy_((model.average + 1e5).half())"""


def test_weight_that_after_step_overflows_is_named_with_its_step(project):
    spec = json.dumps(project.tiny(AVERAGE).spec)
    runner = interface.import_script(spec, False, False, None, 4)
    runner.build(5, 20, 0, None)
    for step in range(2):
        runner.apply(step, None, 1.0)
    with pytest.raises(ScriptError, match=r"model\.average became NaN or infinite in step 3"):
        runner.apply(2, None, 1.0)


def test_checkpoint_with_ranks_refuses_a_frozen_weight_that_has_overflowed(project):
    groups.Worker.check = lambda worker, steps: worker.runner.prepare_checkpoint(steps)
    group = groups.Group(project.tiny(AVERAGE).set(python={"ranks": True})).train(1)
    group.workers[0].call("check", 1)
    with pytest.raises(groups.ScriptFailed, match=r"average became .* in steps 2 to 4"):
        group.train(3).workers[0].call("check", 4)


def test_moment_that_has_overflowed_fails_the_checkpoint(project):
    code = "optimizer = lambda model, steps: torch.optim.Adam(model.parameters())"
    runner = interface.import_script(json.dumps(project.tiny(code).spec), False, False, None, 4)
    runner.build(5, 20, 0, None)
    # Its square overflows, which leaves the weight finite.
    runner.model.rare.grad = torch.full_like(runner.model.rare, 1e30)
    runner.optimization.optimizer.step()
    with pytest.raises(ScriptError, match=r"exp_avg_sq of model\.rare became"):
        runner.prepare_checkpoint(1)


OWN_TENSORS = """
plain_setup, plain_step = setup, step
def setup(device):
    state = plain_setup(device)
    lowest = torch.full([2], torch.inf)
    return state | {'ema': [torch.ones(2)], 'lowest': lowest, 'norm': torch.zeros(())}
def step(state, batch, progress):
    losses = plain_step(state, batch, progress)
    state['lowest'][0] = progress.step
    state['norm'].fill_(torch.inf)
    if progress.step == 1:
        CHANGE
    return losses"""
OVERFLOWS = {
    r"`ema\.0` of rank 2": "state['ema'][0] /= torch.distributed.get_rank() - 2",
    r"sgd\.state\.0\.": "[*[*state['sgd'].state.values()][0].values()][-1].div_(0)",
}


@pytest.mark.parametrize("name", OVERFLOWS)
def test_checkpoint_with_ranks_refuses_other_tensors_that_have_overflowed(project, name):
    groups.Worker.check = lambda worker, steps: worker.runner.prepare_checkpoint(steps)
    group = groups.Group(project.linear(OWN_TENSORS.replace("CHANGE", OVERFLOWS[name]))).train(1)
    group.workers[0].call("check", 1)
    with pytest.raises(groups.ScriptFailed, match=f"^{name}.* in step 2"):
        group.train(1).workers[0].call("check", 2)


def test_checkpoint_refuses_an_average_that_has_overflowed_in_a_callback(project, lightning):
    code = """
class Overflowing(Average):
    def on_train_batch_end(self, trainer, module, *_):
        self.average = [average / (2 - trainer.global_step) for average in self.average]
        self.recall = torch.full([2], torch.nan if trainer.global_step > 1 else 1.0)
OPTIONS["callbacks"] += [Overflowing()]
main()"""
    project.write("lightning_trainer.py", code).set(python={"main": True, "form": "step"})
    groups.Worker.check = lambda worker, steps: worker.runner.prepare_checkpoint(steps)
    group = groups.Group(project.set(training={"global_batch": 4, "data_shards": 1})).train(1)
    group.workers[0].call("check", 1)
    with pytest.raises(groups.ScriptFailed, match=r"^`Overflowing.average\[0\]`.* step 2") as error:
        group.train(1).workers[0].call("check", 2)
    assert "recall" not in str(error.value)
