"""Finds the side effects of a PyTorch model, such as writes to its buffers, before it is exported.
Rejects effects that would make the workers of a job diverge.

Each batch is split into *data shards*. Every shard of a step starts from the same buffers, and the
step keeps their mean. Parameters are not restored between shards, and nothing is restored after an
evaluation. Therefore only forward() in training mode may freely change buffers and frozen
parameters. Any other write must give the same result however often it runs, and on any samples.
"""

from __future__ import annotations

import contextlib
import functools
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from .hooks import REGISTERED
from .lines import current_line
from .problems import explaining, note, progress, refuse
from .python_state import changes, executed, refuse_if_used, snapshot
from .tasks import Batch, part

# Integer buffers are sent between workers as float32, which is exact up to this value.
MAX_WHOLE = 1 << 24
# The magnitudes of the random values on which a write is tested for idempotence. Several are tried,
# because a rescaling may give identical results twice by chance.
TRIALS = (0.1, 1.0, 3.0, 10.0, 30.0, 100.0, 300.0, 1000.0)


@dataclass
class Pass:
    """One method of the model, in training or evaluation mode, with example arguments."""

    name: str
    method: nn.Module
    is_training: bool
    given: Batch

    def run(self, samples: slice = slice(None), seed: int = 7) -> Tensor:
        torch.manual_seed(seed)
        with torch.set_grad_enabled(self.is_training):
            return self.method.train(self.is_training)(
                *(one.clone() for one in part(self.given, samples))
            )

    def run_with_hooks(self) -> Tensor:
        """Also runs the backward pass if hooks are registered, since they may keep state too."""
        output = self.run()
        if REGISTERED and output.requires_grad:
            output.sum().backward()
        return output


def tensors_of(module: nn.Module) -> dict[str, Tensor]:
    every = (*module.named_parameters(), *module.named_buffers())
    return {name: one for name, one in every if not nn.parameter.is_lazy(one)}


def same(one: Tensor, other: Tensor) -> bool:
    return one.shape == other.shape and (
        torch.equal(one, other) or torch.allclose(one, other.to(one.dtype), 0, 0, equal_nan=True)
    )


@contextlib.contextmanager
def restoring(module: nn.Module) -> Iterator[dict[str, Tensor]]:
    """Yields copies of the module's tensors, and restores their values on exit."""
    kept = {name: one.detach().clone() for name, one in tensors_of(module).items()}
    yield kept
    for name, one in tensors_of(module).items():
        one.grad = None
        if name in kept and kept[name].shape == one.shape:
            one.data.copy_(kept[name])


@contextlib.contextmanager
def watching(module: nn.Module) -> Iterator[dict[str, str]]:
    """Yields a dict that maps each written tensor's name to the source line that writes to it.
    Rejects code that replaces a tensor instead of changing it in place.
    """
    tensors = tensors_of(module)
    names = {id(one): name for name, one in tensors.items()}
    storages = {
        one.untyped_storage().data_ptr(): name for name, one in tensors.items() if one.numel()
    }
    lines: dict[str, str] = {}

    class Writes(TorchDispatchMode):
        def __torch_dispatch__(
            self, function: Any, _types: Any, args: Any = (), kwargs: Any = None
        ) -> Any:
            given = dict(
                zip((one.name for one in function._schema.arguments), args, strict=False)
            ) | (kwargs or {})
            written = [
                given.get(one.name)
                for one in function._schema.arguments
                if one.alias_info and one.alias_info.is_write
            ]
            for one in tree_leaves(written):
                if isinstance(one, Tensor) and (
                    name := storages.get(one.untyped_storage().data_ptr())
                ):
                    lines.setdefault(name, current_line())
            return function(*args, **kwargs or {})

    class Data(TorchFunctionMode):
        def __torch_function__(
            self, function: Any, _types: Any, args: Any = (), kwargs: Any = None
        ) -> Any:
            if function == Tensor.data.__set__ and id(args[0]) in names:
                cure = (
                    "use a constrained copy of the parameter instead, as in F.linear(x, "
                    "self.weight.renorm(2, 0, 1))"
                )
                refuse(
                    f"{current_line()}a write to `.data` of {names[id(args[0])]} can't be traced: "
                    + (
                        cure
                        if args[0].requires_grad
                        else (
                            "change the tensor in place under torch.no_grad(), e.g. with copy_() or"
                            " lerp_()"
                        )
                    )
                )
            return function(*args, **kwargs or {})

    def assigned(layer: nn.Module, name: str, new: Tensor | None) -> None:
        old = layer._buffers.get(name, layer._parameters.get(name))
        # Caches are allowed: an assignment may fill an empty slot, change the shape, or set the
        # same values again.
        if id(old) in names and new is not None and new is not old and new.shape == old.shape:
            lines[names[id(old)]] = current_line()
            if not same(old, new):
                refuse(
                    f"{current_line()}{names[id(old)]} changes by assignment, which can't be "
                    f"traced: change it in place, as in self.{name}.copy_(...)"
                )

    registry = nn.modules.module
    with (
        registry.register_module_buffer_registration_hook(assigned),
        registry.register_module_parameter_registration_hook(assigned),
        Data(),
        Writes(),
    ):
        yield lines


def freeze_unreached(module: nn.Module, passes: list[Pass]) -> None:
    """Freezes parameters that get no gradient. PyTorch's optimizers skip such parameters, but
    Convoy's workers would apply weight decay to them.
    """
    with restoring(module), explaining("running the model failed", None):
        # Keep the outputs, because the autograd nodes of custom functions live only as long as they
        # do.
        outputs = [one.run() for one in passes if one.is_training]
    pending: list[Any] = [output.grad_fn for output in outputs]
    seen = set()
    while pending:
        node = pending.pop()
        # A reentrant checkpoint hides the parameters inside it, so freeze nothing.
        if "Checkpoint" in type(node).__name__:
            return
        if node is not None and node not in seen:
            seen.add(node)
            pending += [following for following, _ in node.next_functions]
    reached = {id(node.variable) for node in seen if hasattr(node, "variable")}
    unreached = {
        name: one
        for name, one in module.named_parameters()
        if one.requires_grad and id(one) not in reached
    }
    if reached and unreached:
        note(
            f"parameters that get no gradient will not be trained: {len(unreached)} found, "
            f"including {next(iter(unreached))}"
        )
        for one in unreached.values():
            one.requires_grad_(False)


class Effects:
    """Assigns each tensor of a module its role in training, and rejects unsupported effects."""

    def __init__(self, module: nn.Module, passes: list[Pass], first_writes: dict[str, str]) -> None:
        """The last of `passes` must be forward() in training mode. `first_writes` maps the tensors
        that were written before these passes to their source lines.
        """
        self.module, self.passes = module, passes
        observed = [self.observe(one) for one in passes]
        self.tensors = tensors_of(module)
        # The lines that write to tensors in any pass.
        self.writes = {name: line for writes, _ in observed for name, line in writes.items()}
        for name in first_writes.keys() - self.writes.keys():
            if self.tensors[name].requires_grad:
                self.refuse_initialisation(name, first_writes[name])
        writes, steps = observed[-1]
        self.roles = {
            name: role(one, name in writes, steps.get(name)) for name, one in self.tensors.items()
        }
        self.writes_by_pass = [writes for writes, _ in observed]

    def settle(self, read: set[str]) -> None:
        """Finalises the roles and checks the writes. `read` names the buffers that graphs read.

        Workers compute a step counter's value only when they save it, so a counter that a graph
        reads must be treated as an ordinary buffer.
        """
        self.roles |= {name: "buffer" for name in read if self.roles[name] == "counter"}
        for one, writes in zip(self.passes, self.writes_by_pass, strict=True):
            free = ("buffer", "counter") if one is self.passes[-1] else ("counter",)
            self.check_repeatable(
                one, {name: line for name, line in writes.items() if self.roles[name] not in free}
            )
        self.check_whole_numbers()

    def observe(self, one: Pass) -> tuple[dict[str, str], dict[str, Tensor]]:
        """Runs a pass twice from the same state. Returns the source line of each write, and how
        much each tensor changed, both by tensor name.
        """
        progress(f"checking {one.name} for side effects")
        runs, states = [], [snapshot(self.module)]
        for _ in range(2):
            with restoring(self.module) as before:
                with explaining(f"{one.name} failed", None), watching(self.module) as writes:
                    output = one.run_with_hooks().detach().clone()
                after = tensors_of(self.module)
                changed = [
                    name
                    for name, old in before.items()
                    if old.shape == after[name].shape and not same(old, after[name])
                ]
                steps = {
                    name: after[name].detach().double() - before[name].double() for name in changed
                }
            # Also count tensors that changed without a recorded write, because BatchNorm's kernels
            # don't declare what they write.
            runs.append((output, dict.fromkeys(steps, "") | writes))
            states.append(snapshot(self.module))
        (first, first_writes), (second, writes) = runs
        self.check_python_state(
            changes(states[1], states[2]) if same(first, second) else changes(states[0], states[2])
        )
        for name in first_writes.keys() - writes.keys():
            if after[name].requires_grad or name in before and not same(first, second):
                self.refuse_initialisation(name, first_writes[name])
        return writes, steps

    def check_python_state(self, changed: list[tuple[str, str]]) -> None:
        if changed:
            with restoring(self.module):
                refuse_if_used(changed, executed(one.run_with_hooks for one in self.passes))

    def refuse_initialisation(self, name: str, line: str) -> None:
        refuse(
            f"{line}{name} is set in the first pass only; lazy initialisation can't be exported, so"
            " initialise it in model()"
        )

    def check_repeatable(self, one: Pass, writes: dict[str, str]) -> None:
        """Checks that the writes are idempotent, like `clamp_`: repeating them, even on other
        samples, must change nothing.
        """

        def results(*runs: Callable[[], Tensor]) -> list[Tensor]:
            with restoring(self.module) as before:
                for run in runs:
                    for name in before.keys() - writes.keys():
                        self.tensors[name].data.copy_(before[name])
                    output = run()
                return [
                    output.detach().clone(),
                    *(self.tensors[name].detach().clone() for name in writes),
                ]

        for magnitude in TRIALS if writes else ():
            with restoring(self.module):
                for name in writes:
                    tensor = self.tensors[name].data
                    tensor.copy_(
                        magnitude
                        * torch.randn(
                            tensor.shape, generator=torch.Generator().manual_seed(int(magnitude))
                        )
                    )
                once, twice = results(one.run), results(one.run, one.run)
                other = results(functools.partial(one.run, slice(1, None), 8))
            differ = [
                name
                for name, *found in zip(writes, once[1:], twice[1:], other[1:], strict=True)
                if not all(same(found[0], x) for x in found[1:])
            ]
            for name in differ or ([] if same(once[0], twice[0]) else list(writes)):
                if self.tensors[name].requires_grad:
                    refuse(
                        f"{writes[name]}{one.name} changes the trained parameter {name}, which "
                        "would make the weights differ between workers: modify a copy of the "
                        "parameter instead"
                    )
                refuse(
                    f"{writes[name]}{one.name} changes {name}, which would then differ between "
                    "workers: change it in forward(), under `if self.training:`"
                )

    def check_whole_numbers(self) -> None:
        """Checks that integer buffers don't depend on the samples. Buffers are averaged over the
        data shards, and the mean is reliably an integer only if all shards agree.
        """
        names = [
            name
            for name, role in self.roles.items()
            if role == "buffer" and not self.tensors[name].is_floating_point()
        ]
        found: list[dict[str, Tensor]] = []
        for samples in (slice(None), slice(1, None)) if names else ():
            with restoring(self.module):
                self.passes[-1].run(samples, len(found))
                found.append({name: self.tensors[name].clone() for name in names})
        for name in names:
            if (
                not same(found[0][name], found[1][name])
                or found[0][name].double().abs().max() >= MAX_WHOLE
            ):
                refuse(
                    f"{self.writes[name]}the {self.tensors[name].dtype} buffer {name} depends on "
                    f"the samples or exceeds {MAX_WHOLE:,}; use it only to count steps, or make it "
                    "float32 so that it can be averaged across data shards"
                )


def role(tensor: Tensor, is_written: bool, step: Tensor | None) -> str:
    """Classifies a tensor. `step` is how much one training pass changes it, if at all."""
    if tensor.requires_grad and isinstance(tensor, nn.Parameter):
        return "parameter"
    if tensor.dtype == torch.int64 and tensor.ndim == 0 and step is not None and step == 1:
        return "counter"
    # Workers skip a step whose buffers are not finite, so a non-finite tensor, such as an attention
    # mask, must be a constant.
    return "buffer" if is_written and tensor.isfinite().all() else "constant"
