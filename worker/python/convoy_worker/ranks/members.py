"""Lists the parameters, buffers and `state_dict` entries of a rank's modules. Every step needs
these lists, and PyTorch's recursive methods take milliseconds for a large model, so they are kept
until a module changes.
"""

from itertools import chain
from operator import itemgetter
from typing import Any, NamedTuple

from torch import Tensor, nn

from convoy_worker.state.format import MODEL_PREFIX
from convoy_worker.tensors.packing import Tensors

# The attributes of a module that hold its members, and the others that `state_dict` reads.
REGISTRIES = ("_modules", "_parameters", "_buffers")
SETTINGS = ("_non_persistent_buffers_set", "_state_dict_hooks", "_state_dict_pre_hooks")
LISTING_METHODS = (
    "modules",
    "named_modules",
    "named_parameters",
    "named_buffers",
    "_named_members",
)
SAVING_METHODS = ("state_dict", "_save_to_state_dict", "get_extra_state")


class Entries(NamedTuple):
    # The parameters and the other tensors of all `state_dict`s, by their names in a checkpoint.
    weights: Tensors
    buffers: Tensors
    # The entries that are not tensors, such as a module's extra state.
    extra: dict[str, Any]
    # The buffers that `state_dict` omits.
    non_persistent: Tensors


class Members:
    """The lists as they were when this was created. Don't modify them."""

    def __init__(self, modules: dict[str, nn.Module], loose_parameters: Tensors) -> None:
        """`modules` is keyed by the prefix of their weights' names."""
        self.roots = modules
        self.loose_parameters = loose_parameters
        self.parameters: list[tuple[str, Tensor]] = list(loose_parameters.items())
        self.buffers: list[tuple[str, Tensor]] = []
        self.modules: list[nn.Module] = []
        for prefix, module in modules.items():
            self.parameters += module.named_parameters(prefix.removesuffix("."))
            self.buffers += module.named_buffers(prefix.removesuffix("."))
            self.modules += module.modules()
        self.names = [name for name, _ in self.parameters + self.buffers]
        self.tensors = [tensor for _, tensor in self.parameters + self.buffers]
        # None if the lists have to be made anew each time.
        self.fingerprint: list[Any] | None = None
        if all(map(lists_plainly, self.modules)):
            self.fingerprint = self.take_fingerprint()
        self.saves_plainly = all(map(saves_plainly, self.modules))
        self.kept_entries: Entries | None = None

    def is_current(self) -> bool:
        return self.fingerprint is not None and self.fingerprint == self.take_fingerprint()

    def take_fingerprint(self) -> list[Any]:
        """Changes if any module gains, loses or replaces a member, or gets a new class, hook or
        attribute. Members are identified by their ids, which `modules` and `tensors` keep in use.
        """
        attributes = list(map(vars, self.modules))
        registries = list(chain.from_iterable(map(itemgetter(*REGISTRIES), attributes)))
        settings = list(chain.from_iterable(map(itemgetter(*SETTINGS), attributes)))
        filled_registries = list(filter(None, registries))
        return [
            list(map(type, self.modules)),
            list(map(len, attributes + registries + settings)),
            list(chain(*filled_registries, *filter(None, settings))),
            list(map(id, chain.from_iterable(map(dict.values, filled_registries)))),
        ]

    def entries(self) -> Entries:
        if self.kept_entries:
            return self.kept_entries
        values: dict[str, Any] = dict(self.loose_parameters)
        for prefix, module in self.roots.items():
            values.update(module.state_dict(prefix=prefix, keep_vars=True))
        non_persistent = {name: buffer for name, buffer in self.buffers if name not in values}
        entries = Entries({}, {}, {}, non_persistent)
        for name, value in values.items():
            if isinstance(value, nn.Parameter):
                entries.weights[MODEL_PREFIX + name] = value
            elif isinstance(value, Tensor):
                entries.buffers[MODEL_PREFIX + name] = value
            else:
                entries.extra[name] = value
        if self.saves_plainly:
            self.kept_entries = entries
        return entries


def lists_plainly(module: nn.Module) -> bool:
    """Whether the module's members follow from its registries. TorchScript has no such dicts."""
    has_dicts = all(isinstance(vars(module).get(name), dict) for name in REGISTRIES)
    return has_dicts and not overrides_any(module, LISTING_METHODS)


def saves_plainly(module: nn.Module) -> bool:
    """Whether the module's `state_dict` is no more than a list of its members."""
    has_hooks = module._state_dict_hooks or module._state_dict_pre_hooks
    return not has_hooks and not overrides_any(module, SAVING_METHODS)


def overrides_any(module: nn.Module, names: tuple[str, ...]) -> bool:
    return any(
        name in vars(module) or getattr(type(module), name) is not getattr(nn.Module, name)
        for name in names
    )
