"""Records each ATen call of a forward pass, with its module, its line of code and the size of its
output, and then the gradients that pass through it. Convoy uses this to find where a NaN or an
overflow first appears.
"""

import contextlib
import functools
import inspect
import linecache
import math
import os
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from convoy_worker.script.importing import is_job_code

# The root mean square and the largest absolute value.
Size = tuple[float, float]
# Maps ATen operators to the PyTorch functions that users know them by.
FUNCTIONS = {
    "addmm": "linear",
    "cudnn_batch_norm": "batch_norm",
    "linalg_vector_norm": "norm",
    "native_batch_norm": "batch_norm",
    "nll_loss_forward": "nll_loss",
}


@dataclass
class Operation:
    """Documented at `convoy_replay::inspection::Operation`."""

    name: str
    layer: str
    follows_layer: bool
    source: str | None
    reads: list[int]
    output: Size | None
    gradient: Size | None = None
    has_bad_backward: bool = False


def size_of(values: Any) -> Size | None:
    """The `Size` of the float tensor in `values` with the largest value; None if there is none."""
    sizes = []
    for tensor in tree_leaves(values):
        if (
            isinstance(tensor, Tensor)
            and tensor.is_floating_point()
            and tensor.numel()
            and not tensor.is_sparse
        ):
            absolute = tensor.detach().float().abs()
            largest = absolute.max().item()
            if not math.isfinite(largest):
                return largest, largest
            # Divide by the largest value first, so that the squares don't overflow.
            sizes.append(
                (
                    largest and largest * absolute.div_(largest).square_().mean().item() ** 0.5,
                    largest,
                )
            )
    return max(sizes, key=lambda size: size[1], default=None)


def is_finite(values: Any) -> bool:
    return math.isfinite((size_of(values) or (0.0, 0.0))[1])


class Observer(TorchDispatchMode):
    def __init__(self, model: Any, script: Path) -> None:
        """`model` need only have the method `named_modules`."""
        super().__init__()
        self.names = {id(module): name or "model" for name, module in model.named_modules()}
        self.script = script
        self.operations: list[Operation] = []
        self.is_paused = False
        # The names of the modules whose `forward` is running, outermost first.
        self.modules: list[str] = []
        self.latest_module: str | None = None
        # Both map to an index in `operations`: `writers` from a storage to the latest operation
        # that wrote it, and `by_node` from an autograd node's sequence number to its first
        # operation.
        self.writers: dict[int, int] = {}
        self.by_node: dict[int, int] = {}

    @contextlib.contextmanager
    def observing(self) -> Iterator[None]:
        hooks = nn.modules.module
        with (
            hooks.register_module_forward_pre_hook(self.enter_module),
            hooks.register_module_forward_hook(self.leave_module),
            self,
        ):
            yield

    def enter_module(self, module: nn.Module, *_: Any) -> None:
        if id(module) in self.names:
            self.modules.append(self.names[id(module)])

    def leave_module(self, module: nn.Module, *_: Any) -> None:
        if id(module) in self.names:
            self.latest_module = self.modules.pop()

    def current_layer(self) -> tuple[str, bool]:
        """Returns the layer to attribute a call to, and whether the call comes after that layer.
        A call in the top-level `forward` is attributed to the submodule that ran before it.
        """
        if not self.modules:
            return "loss" if self.latest_module else "input", False
        if self.modules[-1] == "model" and self.latest_module:
            return self.latest_module, True
        return self.modules[-1], False

    def __torch_dispatch__(
        self,
        function: Any,
        types: Any,
        arguments: tuple[Any, ...] = (),
        options: dict[str, Any] | None = None,
    ) -> Any:
        if self.is_paused:
            return function(*arguments, **(options or {}))
        index = len(self.operations)
        # Autograd has already created this call's node, if it has one, so that node has the latest
        # sequence number.
        self.by_node.setdefault(torch.autograd._get_sequence_nr() - 1, index)
        reads = [self.writers[key] for key in storages((arguments, options)) if key in self.writers]
        result = function(*arguments, **(options or {}))
        name = function.overloadpacket.__name__
        # Don't measure uninitialised memory, which holds arbitrary values, or views, which write
        # nothing.
        is_written = "empty" not in name and not function.is_view
        output = size_of(result) if is_written else None
        self.operations.append(
            Operation(
                FUNCTIONS.get(name, name.lstrip("_")),
                *self.current_layer(),
                self.current_line(),
                reads,
                output,
            )
        )
        if not function.is_view:
            self.writers.update(dict.fromkeys(storages(result), index))
        return result

    def current_line(self) -> str | None:
        frame = inspect.currentframe()
        while frame and not is_job_code(frame.f_code.co_filename, self.script):
            frame = frame.f_back
        if not frame:
            return None
        file, line = frame.f_code.co_filename, frame.f_lineno
        return (
            f"{os.path.relpath(file, self.script.parent)}:{line}, "
            f"`{linecache.getline(file, line).strip()}`"
        )

    def writer_of(self, tensor: Tensor) -> int | None:
        return next(map(self.writers.get, storages(tensor)), None)

    def watch_backward(self, loss: Tensor) -> None:
        """Adds hooks that record each operation's gradient when `loss.backward()` runs."""
        pending, seen = [loss.grad_fn], set()
        while pending:
            if (node := pending.pop()) is None or node in seen:
                continue
            seen.add(node)
            following = [next_node for next_node, _ in node.next_functions]
            pending += following
            if (index := self.by_node.get(node._sequence_nr())) is not None:
                is_needed = [next_node is not None for next_node in following]
                node.register_hook(
                    functools.partial(note_backward, self.operations[index], is_needed)
                )


def note_backward(
    operation: Operation,
    is_needed: list[bool],
    returned: tuple[Tensor | None, ...],
    received: tuple[Tensor | None, ...],
) -> None:
    operation.gradient = size_of(received)
    operation.has_bad_backward |= not is_finite(
        [gradient for gradient, needed in zip(returned, is_needed, strict=False) if needed]
    )


def storages(values: Any) -> list[int]:
    return [
        tensor.untyped_storage()._cdata
        for tensor in tree_leaves(values)
        if type(tensor) is Tensor and not tensor.is_sparse
    ]
