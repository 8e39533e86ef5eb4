"""Finds the side effects of a PyTorch model, such as writes to its buffers, before it is exported.
Rejects effects that would make the workers of a job diverge.

Each batch is split into *data shards*. Every shard of a step starts from the same buffers, and the
step keeps their mean. Parameters are not restored between shards, and nothing is restored after an
evaluation. Therefore only forward() in training mode may freely change buffers and frozen
parameters. Any other write must give the same result however often it runs, and on any samples.
"""

from __future__ import annotations

import functools
from collections.abc import Callable
from typing import Any, NamedTuple

import torch
from torch import Tensor, nn

from .passes import Pass, restoring, same, tensors_of
from .problems import explaining, note, progress, refuse
from .python_state import changes, executed, refuse_if_used, snapshot
from .writes import Writes, watching

# Integer buffers are sent between workers as float32, which is exact up to this value.
MAX_EXACT_INTEGER = 1 << 24
# The magnitudes of the random values on which a write is tested for idempotence. Several are tried,
# because a rescaling may give identical results twice by chance.
MAGNITUDES = (0.1, 1.0, 3.0, 10.0, 30.0, 100.0, 300.0, 1000.0)
# Samples that differ from those of a normal run.
OTHER_SAMPLES = slice(1, None)


class Observation(NamedTuple):
    """What one run of a pass did."""

    output: Tensor
    writes: Writes
    # How much each changed tensor has changed.
    increments: dict[str, Tensor]
    # The tensors that existed before the run.
    initial_names: set[str]


class Outcome(NamedTuple):
    """The output of a pass, and the values of the tensors that it wrote."""

    output: Tensor
    values: dict[str, Tensor]


class Effects:
    """Assigns each tensor of a module its role in training, and rejects unsupported effects."""

    def __init__(self, module: nn.Module, passes: list[Pass], earlier_writes: Writes) -> None:
        """The last of `passes` must be forward() in training mode. `earlier_writes` are those that
        happened before these passes.
        """
        self.module = module
        self.passes = passes
        self.observations = [self.observe(model_pass) for model_pass in passes]
        self.tensors = tensors_of(module)
        self.writes: Writes = {}
        for observation in self.observations:
            self.writes.update(observation.writes)

        for name in earlier_writes.keys() - self.writes.keys():
            if self.tensors[name].requires_grad:
                refuse_lazy_initialisation(name, earlier_writes[name])

        training = self.observations[-1]
        self.roles = {
            name: role_of(tensor, name in training.writes, training.increments.get(name))
            for name, tensor in self.tensors.items()
        }

    def settle(self, read_buffers: set[str]) -> None:
        """Finalises the roles and checks the writes, once it is known which buffers graphs read."""
        # Workers compute a step counter's value only when they save it, so a counter that a graph
        # reads must be an ordinary buffer.
        for name in read_buffers:
            if self.roles[name] == "counter":
                self.roles[name] = "buffer"

        for model_pass, observation in zip(self.passes, self.observations, strict=True):
            is_training_forward = model_pass is self.passes[-1]
            free_roles = ("buffer", "counter") if is_training_forward else ("counter",)
            restricted = {
                name: line
                for name, line in observation.writes.items()
                if self.roles[name] not in free_roles
            }
            if restricted:
                self.check_idempotent(model_pass, restricted)
        self.check_integer_buffers()

    def observe(self, model_pass: Pass) -> Observation:
        """Runs a pass twice from the same tensors, and returns what the second run did."""
        progress(f"checking {model_pass.name} for side effects")
        initial_state = snapshot(self.module)
        first = self.observe_once(model_pass)
        state_after_first = snapshot(self.module)
        second = self.observe_once(model_pass)
        final_state = snapshot(self.module)

        # The first run may fill caches, as long as they don't change the output.
        is_repeatable = same(first.output, second.output)
        earlier_state = state_after_first if is_repeatable else initial_state
        self.check_python_state(changes(earlier_state, final_state))

        tensors = tensors_of(self.module)
        for name in first.writes.keys() - second.writes.keys():
            may_affect_output = name in second.initial_names and not is_repeatable
            if tensors[name].requires_grad or may_affect_output:
                refuse_lazy_initialisation(name, first.writes[name])
        return second

    def observe_once(self, model_pass: Pass) -> Observation:
        with restoring(self.module) as before:
            with explaining(f"{model_pass.name} failed", None), watching(self.module) as writes:
                output = model_pass.run_with_hooks().detach().clone()
            increments = increments_between(before, tensors_of(self.module))
        # BatchNorm's kernels don't declare what they write, so those writes have no line.
        undeclared_writes = dict.fromkeys(increments, "")
        return Observation(output, undeclared_writes | writes, increments, set(before))

    def check_python_state(self, changed: list[tuple[str, str]]) -> None:
        """Rejects the model if it uses any of the `changed` attributes or globals."""
        if changed:
            with restoring(self.module):
                runs = [model_pass.run_with_hooks for model_pass in self.passes]
                refuse_if_used(changed, executed(runs))

    def check_idempotent(self, model_pass: Pass, writes: Writes) -> None:
        """Checks that the writes are like `clamp_`: repeating them, even on other samples, must
        change nothing.
        """
        run_on_other_samples = functools.partial(model_pass.run, OTHER_SAMPLES, seed=8)
        for magnitude in MAGNITUDES:
            with restoring(self.module):
                for name in writes:
                    fill_randomly(self.tensors[name], magnitude)
                once = self.outcome_of([model_pass.run], writes)
                twice = self.outcome_of([model_pass.run, model_pass.run], writes)
                other = self.outcome_of([run_on_other_samples], writes)

            for name, value in once.values.items():
                if not (same(value, twice.values[name]) and same(value, other.values[name])):
                    self.refuse_write(model_pass, name, writes[name])
            if not same(once.output, twice.output):
                # Which of the writes has changed the output is unknown.
                name = next(iter(writes))
                self.refuse_write(model_pass, name, writes[name])

    def outcome_of(self, runs: list[Callable[[], Tensor]], writes: Writes) -> Outcome:
        """Performs `runs` in turn. Only the tensors in `writes` carry over to the next run."""
        with restoring(self.module) as before:
            for run in runs:
                for name in before.keys() - writes.keys():
                    self.tensors[name].data.copy_(before[name])
                output = run()
            values = {name: self.tensors[name].detach().clone() for name in writes}
            return Outcome(output.detach().clone(), values)

    def refuse_write(self, model_pass: Pass, name: str, line: str) -> None:
        if self.tensors[name].requires_grad:
            refuse(
                f"{line}{model_pass.name} changes the trained parameter {name}, which would make "
                "the weights differ between workers: modify a copy of the parameter instead"
            )
        refuse(
            f"{line}{model_pass.name} changes {name}, which would then differ between workers: "
            "change it in forward(), under `if self.training:`"
        )

    def check_integer_buffers(self) -> None:
        """Checks that integer buffers don't depend on the samples. Buffers are averaged over the
        data shards, and the mean is reliably an integer only if all shards agree.
        """
        buffers = [name for name, role in self.roles.items() if role == "buffer"]
        names = [name for name in buffers if not self.tensors[name].is_floating_point()]
        if not names:
            return

        def values_after_training_on(samples: slice, seed: int) -> dict[str, Tensor]:
            with restoring(self.module):
                self.passes[-1].run(samples, seed)
                return {name: self.tensors[name].clone() for name in names}

        values = values_after_training_on(slice(None), seed=0)
        other_values = values_after_training_on(OTHER_SAMPLES, seed=1)
        for name, value in values.items():
            is_too_large = value.double().abs().max() >= MAX_EXACT_INTEGER
            if is_too_large or not same(value, other_values[name]):
                refuse(
                    f"{self.writes[name]}the {value.dtype} buffer {name} depends on the samples or "
                    f"exceeds {MAX_EXACT_INTEGER:,}; use it only to count steps, or make it "
                    "float32 so that it can be averaged across data shards"
                )


def role_of(tensor: Tensor, is_written: bool, increment: Tensor | None) -> str:
    """Classifies a tensor. `increment` is how much one training pass changes it, if at all."""
    if tensor.requires_grad and isinstance(tensor, nn.Parameter):
        return "parameter"
    is_integer_scalar = tensor.dtype == torch.int64 and tensor.ndim == 0
    if is_integer_scalar and increment is not None and increment == 1:
        return "counter"
    # Workers skip a step whose buffers are not finite, so a non-finite tensor, such as an attention
    # mask, must be a constant.
    return "buffer" if is_written and tensor.isfinite().all() else "constant"


def increments_between(before: dict[str, Tensor], after: dict[str, Tensor]) -> dict[str, Tensor]:
    """The difference for each tensor that has changed its values, but not its shape."""
    increments = {}
    for name, old in before.items():
        new = after[name]
        if old.shape == new.shape and not same(old, new):
            increments[name] = new.detach().double() - old.double()
    return increments


def fill_randomly(tensor: Tensor, magnitude: float) -> None:
    generator = torch.Generator().manual_seed(int(magnitude))
    tensor.data.copy_(magnitude * torch.randn(tensor.shape, generator=generator))


def refuse_lazy_initialisation(name: str, line: str) -> None:
    refuse(
        f"{line}{name} is set in the first pass only; lazy initialisation can't be exported, so "
        "initialise it in model()"
    )


def freeze_unreached(module: nn.Module, passes: list[Pass]) -> None:
    """Freezes parameters that get no gradient. PyTorch's optimizers skip such parameters, but
    Convoy's workers would apply weight decay to them.
    """
    with restoring(module), explaining("running the model failed", None):
        # Keep the outputs, because the autograd nodes of custom functions live only as long as they
        # do.
        outputs = [model_pass.run() for model_pass in passes if model_pass.is_training]
    nodes = autograd_nodes(outputs)
    # A reentrant checkpoint hides the parameters inside it, so freeze nothing.
    if any("Checkpoint" in type(node).__name__ for node in nodes):
        return

    reached_ids = {id(node.variable) for node in nodes if hasattr(node, "variable")}
    unreached = {
        name: parameter
        for name, parameter in module.named_parameters()
        if parameter.requires_grad and id(parameter) not in reached_ids
    }
    if not (reached_ids and unreached):
        return
    note(
        f"parameters that get no gradient will not be trained: {len(unreached)} found, "
        f"including {next(iter(unreached))}"
    )
    for parameter in unreached.values():
        parameter.requires_grad_(False)


def autograd_nodes(outputs: list[Tensor]) -> set[Any]:
    """All nodes that a backward pass from `outputs` would visit."""
    pending: list[Any] = [output.grad_fn for output in outputs]
    nodes = set()
    while pending:
        node = pending.pop()
        if node is not None and node not in nodes:
            nodes.add(node)
            pending.extend(following for following, _ in node.next_functions)
    return nodes
