"""Finds the source lines that write to a model's parameters and buffers."""

from __future__ import annotations

import contextlib
from collections.abc import Iterator
from typing import Any

from torch import Tensor, nn
from torch.overrides import TorchFunctionMode
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

from .lines import current_line
from .passes import same, tensors_of
from .problems import refuse

# Maps the name of each written tensor to the source line that writes to it.
Writes = dict[str, str]

PARAMETER_CURE = (
    "use a constrained copy of the parameter instead, as in F.linear(x, "
    "self.weight.renorm(2, 0, 1))"
)
BUFFER_CURE = "change the tensor in place under torch.no_grad(), e.g. with copy_() or lerp_()"


@contextlib.contextmanager
def watching(module: nn.Module) -> Iterator[Writes]:
    """Records the writes to the module's tensors. Rejects code that replaces a tensor instead of
    changing it in place.
    """
    # This also keeps the tensors alive, so that their ids and addresses stay unique.
    tensors = tensors_of(module)
    names_by_id = {id(tensor): name for name, tensor in tensors.items()}
    writes: Writes = {}

    def on_assignment(layer: nn.Module, attribute: str, new: Tensor | None) -> None:
        old = layer._buffers.get(attribute, layer._parameters.get(attribute))
        name = names_by_id.get(id(old))
        # Caches are allowed: an assignment may fill an empty slot, change the shape, or set the
        # same values again.
        if name is None or old is None or new is None or new is old or new.shape != old.shape:
            return
        writes[name] = current_line()
        if not same(old, new):
            refuse(
                f"{current_line()}{name} changes by assignment, which can't be traced: change it "
                f"in place, as in self.{attribute}.copy_(...)"
            )

    with (
        nn.modules.module.register_module_buffer_registration_hook(on_assignment),
        nn.modules.module.register_module_parameter_registration_hook(on_assignment),
        RefuseDataAssignment(names_by_id),
        RecordInPlaceWrites(tensors, writes),
    ):
        yield writes


class RefuseDataAssignment(TorchFunctionMode):
    """Rejects `tensor.data = …` for the tensors with these ids."""

    def __init__(self, names_by_id: dict[int, str]) -> None:
        super().__init__()
        self.names_by_id = names_by_id

    def __torch_function__(
        self, function: Any, _types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        if function == Tensor.data.__set__ and id(args[0]) in self.names_by_id:
            name = self.names_by_id[id(args[0])]
            cure = PARAMETER_CURE if args[0].requires_grad else BUFFER_CURE
            refuse(f"{current_line()}a write to `.data` of {name} can't be traced: {cure}")
        return function(*args, **(kwargs or {}))


class RecordInPlaceWrites(TorchDispatchMode):
    """Records the operators that write to `tensors`, or to views of them."""

    def __init__(self, tensors: dict[str, Tensor], writes: Writes) -> None:
        super().__init__()
        self.writes = writes
        self.names_by_address = {
            address_of(tensor): name for name, tensor in tensors.items() if tensor.numel()
        }

    def __torch_dispatch__(
        self, operator: Any, _types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        kwargs = kwargs or {}
        for tensor in written_arguments(operator, args, kwargs):
            name = self.names_by_address.get(address_of(tensor))
            if name:
                self.writes.setdefault(name, current_line())
        return operator(*args, **kwargs)


def written_arguments(operator: Any, args: Any, kwargs: dict[str, Any]) -> list[Tensor]:
    """The tensors that this call writes to, according to the operator's schema."""
    written = []
    for position, parameter in enumerate(operator._schema.arguments):
        if parameter.alias_info and parameter.alias_info.is_write:
            written.append(args[position] if position < len(args) else kwargs.get(parameter.name))
    return [value for value in tree_leaves(written) if isinstance(value, Tensor)]


def address_of(tensor: Tensor) -> int:
    """The address of the tensor's storage, which its views share."""
    return tensor.untyped_storage().data_ptr()
