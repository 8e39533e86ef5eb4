"""With ranks, applied gradients are dropped after each step, so a loop must clear them itself."""

import pytest
from support.groups import Group
from support.projects import assert_contains

# Two networks, of which the second is trained by a later backward pass, as in a GAN.
LOOP = """
def setup(device):
    first, second = torch.nn.Linear(2, 2), torch.nn.Linear(2, 2)
    return {
        'first': torch.nn.parallel.DistributedDataParallel(first),
        'second': torch.nn.parallel.DistributedDataParallel(second),
        'first_optimizer': torch.optim.SGD(first.parameters(), lr=0.1, weight_decay=0.1),
        'second_optimizer': torch.optim.Adam(second.parameters()),
    }
def step(state, batch, progress):
    for name in ('first', 'second'):
        loss = train(name, state[name], state[name + '_optimizer'], progress.step)
    return loss
def backward(model):
    loss = model(torch.full((1, 2), 1.0 + dist.get_rank())).square().mean()
    loss.backward()
    return loss
def train(name, model, optimizer, step):
"""

CLEARING_LOOPS = {
    "before the backward pass": "optimizer.zero_grad(); loss = backward(model); optimizer.step()",
    "after the update": "loss = backward(model); optimizer.step(); model.zero_grad(False)",
    "in place": "optimizer.zero_grad(False); loss = backward(model); optimizer.step()",
    "by hand": """for parameter in model.parameters(): parameter.grad = None
    loss = backward(model); optimizer.step()""",
    "through data": """for parameter in model.parameters():
        if parameter.grad is not None: parameter.grad.data.zero_()
    loss = backward(model); optimizer.step()""",
    "in a closure": "loss = optimizer.step(lambda: optimizer.zero_grad() or backward(model))",
    "every other step": """if step % 2 == 0: optimizer.zero_grad()
    loss = backward(model)
    if step % 2 == 1: optimizer.step()""",
    "after an unrelated backward pass": """backward(model); optimizer.zero_grad(False)
    loss = backward(model); optimizer.step()""",
    "in a closure after a backward pass": """backward(model)
    loss = optimizer.step(lambda: optimizer.zero_grad() or backward(model))""",
    "once for two updates": """optimizer.zero_grad()
    for _ in range(2): loss = backward(model); optimizer.step()""",
}

UNCLEARED_LOOPS = {
    "never": "loss = backward(model); optimizer.step()",
    "with clipping": """loss = backward(model)
    torch.nn.utils.clip_grad_norm_(model.parameters(), 0.1); optimizer.step()""",
    "only the first network": """if name == 'first': optimizer.zero_grad()
    loss = backward(model); optimizer.step()""",
    "only a part": "model.module.weight.grad = None; loss = backward(model); optimizer.step()",
    "with accumulation": """loss = backward(model)
    if step % 2 == 1: optimizer.step()""",
}


def with_loop(project, body):
    return project.linear(f"{LOOP}    {body}\n    return loss")


@pytest.mark.parametrize("name", UNCLEARED_LOOPS)
def test_loop_that_applies_a_gradient_twice_is_refused(project, name):
    refusal = Group(with_loop(project, UNCLEARED_LOOPS[name])).train(4).refusal()
    assert_contains(refusal, "uncleared_gradients", "train.py:", "zero_grad()")


@pytest.mark.parametrize("name", CLEARING_LOOPS)
def test_loop_that_clears_its_gradients_has_the_same_bits_after_a_restore(project, name):
    undisturbed = Group(with_loop(project, CLEARING_LOOPS[name])).train(4)
    assert undisturbed.refusal() == ""
    restored = Group(project)
    (worker,) = restored.workers
    for _ in range(4):
        restored.step()
        worker.call("load", worker.call("save"))
    assert worker.call("digest") == undisturbed.workers[0].call("digest")
