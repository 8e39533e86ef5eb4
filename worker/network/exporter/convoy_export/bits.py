"""Whether the calls that are written give the bits of the module, over several optimizer steps."""
from __future__ import annotations

from collections.abc import Callable
from typing import NoReturn

import torch
from torch import Tensor

from .effects import Effects
from .passes import Pass, restoring, same, tensors_of
from .hooks import custom_backward
from .layouts import Replay
from .lines import definition
from .problems import Refused, explaining, progress, refuse
from .python_state import changes, snapshot
from .tasks import BATCH, Batch, Json

# The samples of each step, since data shards differ in size, and the scale of its gradients, so that clipping shows.
STEPS = ((BATCH, 1.0), (BATCH - 1, 1e6), (2, 1.0))
# Each weight moves by this much, whatever the size of its gradient.
LEARNING_RATE = 1e-3


class Comparison:
    """Runs a module beside its calls, which have tensors of their own as on a worker."""

    def __init__(self, effects: Effects, stored: dict[str, Tensor]) -> None:
        self.effects, self.module = effects, effects.module
        self.own = {name: one.detach().clone().requires_grad_(effects.roles.get(name) == "parameter") for name, one in stored.items()}

    def replay(self, calls: Json, given: Batch, learns: bool = False) -> Tensor:
        arguments = iter(given)
        inputs = [next(arguments).clone() if name is None else self.own[name] for name in calls["inputs"]]
        return Replay(calls, inputs, learns).values[calls["output"]]

    def check(self, computations: list[tuple[Pass, Json, int | None]]) -> None:
        """Each pass with its calls, and a size of batch that the trace may not cover.

        The last is forward() in training. The others are compared with the weights that it leaves.
        """
        with restoring(self.module):
            for index, (samples, scale) in enumerate(STEPS):
                self.check_step(*computations[-1][:2], batch(computations[-1][0].given, index, samples), scale)
                self.update()
            for one, calls, _ in computations[:-1]:
                for index, (samples, scale) in enumerate(STEPS[:2]):
                    self.check_step(one, calls, batch(one.given, index, samples), scale)
                self.check_one_sample(one, calls, is_network=one.method is computations[-1][0].method)
            for one, calls, untraced in computations:
                if untraced:
                    self.check_step(one, calls, batch(one.given, 0, untraced), 1.0)

    def check_step(self, one: Pass, calls: Json, given: Batch, scale: float) -> None:
        before, samples = snapshot(self.module), len(given[0])
        progress(f"comparing {one.name} with the exported graph at batch size {samples}")
        learns_outputs = one.is_training and one is not self.effects.passes[-1]
        run = one.method.train(one.is_training)
        try:
            with explaining(f"{one.name} failed at batch size {samples}", None):
                expected = step(lambda *own: run(*(x.clone() for x in own)), given, one.is_training, learns_outputs, scale, 7)
        except Refused as refused:
            # Such a network trains as long as its data shards have other sizes.
            if samples in (BATCH, BATCH - 1) or isinstance(refused.__context__, (Refused, type(None))):
                raise
            return
        # Only a training pass of the network is seeded on workers.
        seed = 7 if one is self.effects.passes[-1] else 8
        with explaining(f"the exported graph of {one.name} failed at batch size {samples}", None):
            found = step(lambda *own: self.replay(calls, own, one.is_training), given, one.is_training, learns_outputs, scale, seed)
        tensors = tensors_of(self.module)
        pairs = {"results": (expected[0], found[0]), "gradients": (expected[1], found[1])}
        for name in (name for name in tensors if name in self.own):
            pairs[f"gradients of {name}"] = tensors[name].grad, self.own[name].grad
            pairs[f"values of {name}"] = tensors[name], self.own[name]
        for what, (theirs, ours) in pairs.items():
            if not alike(theirs, ours):
                self.effects.check_python_state(changes(before, snapshot(self.module)))
                self.explain(one, what, samples)

    def explain(self, one: Pass, what: str, samples: int) -> NoReturn:
        outputs = []
        for seed in (7, 7, 8):
            with restoring(self.module):
                outputs.append(one.run(seed=seed))
        if samples > BATCH:
            refuse(f"{definition(getattr(self.module, one.name.partition('(')[0], None))}{one.name} behaves differently for {samples} samples "
                   "than for a small batch: don't branch on the batch size")
        if not same(outputs[0], outputs[1]):
            refuse(f"{one.name} gives different results for the same samples and seed: keep state in buffers, and draw random numbers with torch")
        if one is not self.effects.passes[-1] and not same(outputs[0], outputs[2]):
            if one.method is self.effects.passes[-1].method:
                refuse("the model draws random numbers in evaluation, which must be deterministic: use nn.Dropout, or F.dropout with training=self.training")
            refuse(f"{one.name} draws random numbers, which only forward() may do: move the random operations there")
        if what.startswith("gradients") and (line := custom_backward(outputs[0])) is not None:
            refuse(f"{line}the backward of an autograd.Function can't be exported: use built-in torch operators, such as `x + (y - x).detach()`")
        if line := self.effects.writes.get(what.removeprefix("values of ")):
            refuse(f"{line}the exported graph gives different {what} than {one.name}: modify tensors in place under torch.no_grad(), without `.data`")
        refuse(f"the exported graph gives different {what} than {one.name} at batch size {samples}: check whether the code depends on Python state "
               "or a hook, or branches on the batch size")

    def update(self) -> None:
        for tensor in (*tensors_of(self.module).values(), *self.own.values()):
            if tensor.grad is not None:
                tensor.data.sub_(tensor.grad.to_dense().nan_to_num().sign(), alpha=LEARNING_RATE)
                tensor.grad = None

    def check_one_sample(self, one: Pass, calls: Json, is_network: bool) -> None:
        """The trace assumes two samples or more, but `predict` and the last batch of an evaluation may have one."""
        given = batch(one.given, 0, 1)
        expected, found = attempt(lambda: one.run(slice(1))), attempt(lambda: self.replay(calls, given))
        if is_network and (found is None or found.shape[:1] != (1,)):
            # As workers do then.
            found = self.replay(calls, tuple(torch.cat([x, x]) for x in given))[:1]
        # A module that fails, or loses its batch dimension, says nothing about what is right.
        if expected is None or found is not None and expected.shape != found.shape:
            return
        tolerance = 1e-3 * float(expected.detach().nan_to_num(0, 0, 0).abs().max())
        if found is None or not torch.allclose(found, expected, 1e-3, tolerance, equal_nan=True):
            refuse(f"{one.name} and the exported graph give different results at batch size 1: don't branch on the batch size")


def batch(given: Batch, index: int, samples: int) -> Batch:
    """Other samples for each step."""
    return tuple(one[(torch.arange(samples) + index) % len(one)] for one in given)


def step(call: Callable[..., Tensor], given: Batch, learns: bool, learns_first: bool, scale: float, seed: int) -> tuple[Tensor, Tensor | None]:
    """The result of a pass, and the gradient of its first argument. Those of parameters are left with them."""
    first = given[0].detach().requires_grad_(learns_first)
    torch.manual_seed(seed)
    with torch.set_grad_enabled(learns):
        answer = call(first, *given[1:])
    if learns:
        # A weight for each score, so that none cancel out.
        answer.backward(scale * torch.linspace(0.5, 1.5, answer.numel(), dtype=answer.dtype).reshape(answer.shape))
    return answer.detach(), first.grad


def alike(one: Tensor | None, other: Tensor | None) -> bool:
    if one is None or other is None:
        there = one if other is None else other
        return there is None or not there.any()
    return same(other.detach().to_dense(), one.detach().to_dense().to(other.dtype))


def attempt(call: Callable[[], Tensor]) -> Tensor | None:
    try:
        return call()
    except Exception:  # noqa: BLE001
        return None
