"""Records each ATen call of a forward pass, with its module, its line of code and the size of its
output, and then whether its gradients are finite. Convoy uses this to find where a NaN or an
overflow first appears. It also measures what each module returns, for `convoy replay`.

ATen is PyTorch's library of low-level operators: `nn.Linear`, for example, calls `addmm`. The
*size* of a tensor here is how large its values are, not its shape.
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
from torch.utils._python_dispatch import TorchDispatchMode, _disable_current_modes
from torch.utils._pytree import tree_leaves

from convoy_worker.process.job_code import is_job_code

# (root mean square, largest absolute value). Both are NaN or infinite if any value is.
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
    """One recorded ATen call. Rust converts it to `convoy_replay::inspection::Operation`."""

    # PyTorch's name for the call, such as `linear`.
    name: str
    # The module that the call belongs to, such as `layer1.0.conv1`. Outside all modules, it is
    # "input" before the first one has run, and "loss" afterwards.
    layer: str
    # Whether the call runs after `layer` instead of inside it.
    follows_layer: bool
    # The line of the user's code that led to the call, such as "train.py:12, `x.log()`".
    source: str | None
    # The earlier operations whose results it reads, as indexes in `Observer.operations`.
    reads: list[int]
    # None unless the call writes floats.
    output: Size | None
    # Whether the call's backward function returned a non-finite gradient; see `note_backward`.
    has_bad_backward: bool = False


@dataclass
class LayerOutput:
    """One call of a module. Rust converts it to `convoy_replay::inspection::LayerOutput`."""

    layer: str
    output: Size
    # Set during the backward pass, if a gradient reaches the output.
    gradient: Size | None = None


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
            root_mean_square = 0.0
            if largest > 0:
                # Divide by the largest value first, so that the squares don't overflow.
                scaled_mean_square = absolute.div_(largest).square_().mean().item()
                root_mean_square = largest * scaled_mean_square**0.5
            sizes.append((root_mean_square, largest))
    return max(sizes, key=lambda size: size[1], default=None)


def is_activation(value: Any) -> bool:
    """Whether `value` is a float tensor that can be measured. Scalars, such as a loss, don't count.
    A tensor inside `torch.vmap` can't be read.
    """
    return (
        isinstance(value, Tensor)
        and value.is_floating_point()
        and value.ndim > 0
        and not value.is_nested
        and not torch._C._functorch.is_functorch_wrapped_tensor(value)
        and not torch._C._functorch.is_legacy_batchedtensor(value)
    )


def activation_size(value: Any) -> Size | None:
    """Measures an activation or its gradient, with all dispatch modes disabled."""
    if not is_activation(value):
        return None
    with _disable_current_modes():
        return size_of(value)


def watch_gradient(tensor: Tensor, layer_output: LayerOutput) -> None:
    """Sets `layer_output.gradient` when a gradient reaches `tensor`, as it is now."""
    # On a leaf, such as a parameter, a hook would outlive this pass.
    if tensor.grad_fn is None:
        return
    # The alias shares the version counter. A hook that held `tensor` itself would never be freed.
    with _disable_current_modes():
        alias = tensor.detach()
    version = tensor._version

    def record(gradient: Tensor) -> None:
        layer_output.gradient = activation_size(gradient)

    def record_if_changed(gradient: Tensor) -> None:
        if alias._version != version:
            record(gradient)

    tensor.register_hook(record)
    # If a view is changed in place later, its gradient goes straight to its base.
    base = tensor._base
    if base is not None and base.grad_fn is not None and base.numel() == tensor.numel():
        base.register_hook(record_if_changed)


def is_finite(values: Any) -> bool:
    size = size_of(values)
    if size is None:
        return True
    _, largest = size
    return math.isfinite(largest)


class Observer(TorchDispatchMode):
    """Inside `observing()`, PyTorch passes every ATen call through `__torch_dispatch__`, which
    runs it and appends it to `operations`.
    """

    def __init__(self, model: Any, script: Path) -> None:
        """`model` need only have the method `named_modules`."""
        super().__init__()
        modules = list(model.named_modules())
        self.names = {id(module): name or "model" for name, module in modules}
        # A model with submodules is not listed as a layer, since one of them may be named "model".
        root = dict(modules).get("")
        self.whole_model = root if len(self.names) > 1 else None
        self.script = script
        self.operations: list[Operation] = []
        self.layer_outputs: list[LayerOutput] = []
        # While this is set, calls are not recorded. `ranks.inspection` sets it, for example during
        # the backward pass and the optimizer's step.
        self.is_paused = False
        # The names of the modules whose `forward` is running, outermost first.
        self.modules: list[str] = []
        # The name of the module whose `forward` returned last.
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

    def leave_module(self, module: nn.Module, _arguments: Any, result: Any) -> None:
        if id(module) in self.names:
            self.latest_module = self.modules.pop()
            if not self.is_paused and module is not self.whole_model:
                self.record_layer_output(self.latest_module, result)

    def record_layer_output(self, layer: str, result: Any) -> None:
        """Measures the first activation in a module's `result`, and later its gradient."""
        tensor = next(filter(is_activation, tree_leaves(result)), None)
        output = activation_size(tensor)
        if tensor is not None and output is not None:
            layer_output = LayerOutput(layer, output)
            self.layer_outputs.append(layer_output)
            watch_gradient(tensor, layer_output)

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
        layer, follows_layer = self.current_layer()
        operation = Operation(
            name=FUNCTIONS.get(name, name.lstrip("_")),
            layer=layer,
            follows_layer=follows_layer,
            source=self.current_line(),
            reads=reads,
            output=output,
        )
        self.operations.append(operation)
        if not function.is_view:
            self.writers.update(dict.fromkeys(storages(result), index))
        return result

    def current_line(self) -> str | None:
        """The location and text of the innermost line of the job's code on the stack."""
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
        """The index of the latest recorded operation that wrote the tensor's storage."""
        return next(map(self.writers.get, storages(tensor)), None)

    def watch_backward(self, loss: Tensor) -> None:
        """Adds hooks that check each operation's gradients when `loss.backward()` runs."""
        pending, seen = [loss.grad_fn], set()
        while pending:
            node = pending.pop()
            if node is None or node in seen:
                continue
            seen.add(node)
            following = [next_node for next_node, _ in node.next_functions]
            pending += following
            index = self.by_node.get(node._sequence_nr())
            if index is not None:
                # An input that requires no gradient has no next node.
                is_needed = [next_node is not None for next_node in following]
                node.register_hook(
                    functools.partial(note_backward, self.operations[index], is_needed)
                )


def note_backward(
    operation: Operation,
    is_needed: list[bool],
    returned: tuple[Tensor | None, ...],
    _received: tuple[Tensor | None, ...],
) -> None:
    """The hook of an autograd node, which `returned` the gradients of the operation's inputs.
    `is_needed` says which inputs require a gradient.
    """
    operation.has_bad_backward |= not is_finite(
        [gradient for gradient, needed in zip(returned, is_needed, strict=False) if needed]
    )


def storages(values: Any) -> list[int]:
    """An id for the storage of each plain tensor in `values`. A view has the id of its base."""
    return [
        tensor.untyped_storage()._cdata
        for tensor in tree_leaves(values)
        if type(tensor) is Tensor and not tensor.is_sparse
    ]
