"""Saves which parameters are in which group of an optimizer, once a step has changed that, as
gradual unfreezing does. An optimizer can load only a state that has the same groups as itself.
"""

import json
from typing import Any

from torch import Tensor

from convoy_worker.process.errors import Code, ScriptError, StateMismatch
from convoy_worker.state.encoding import JSON_NAME
from convoy_worker.state.optimizer_wrappers import with_inner_optimizers
from convoy_worker.tensors.packing import Tensors, to_text

# The key in the shared part of a state. Its value is a `Layouts` as JSON text. A state has it only
# if the groups have changed.
GROUPS = "<parameter groups>"

# The names of each group's parameters, by the path of the optimizer.
Layouts = dict[str, list[list[str]]]
NamedParameters = list[tuple[str, Tensor]]


class ParameterGroups:
    def __init__(self, optimizers: dict[str, Any], parameters: NamedParameters) -> None:
        """`optimizers` must be as `setup()` has left them."""
        self.optimizers = optimizers
        self.initial = self.layouts(parameters)

    def layouts(self, parameters: NamedParameters) -> Layouts:
        names = {id(parameter): name for name, parameter in parameters}
        try:
            return {path: layout_of(value, names) for path, value in self.optimizers.items()}
        except KeyError:
            raise ScriptError(
                "a step gives the optimizer a parameter that the model did not have at the start",
                hint="create all parameters with the model; a step may add them to a group later",
                code=Code.UNSUPPORTED_FEATURE,
            ) from None

    def changes(self, parameters: NamedParameters) -> Layouts:
        layouts = self.layouts(parameters)
        changes = {path: layout for path, layout in layouts.items() if layout != self.initial[path]}
        for path in changes:
            require_one_list(self.optimizers[path])
        return changes

    def restore(self, changes: Layouts, parameters: NamedParameters) -> None:
        """Leaves the groups' settings to `load_state_dict`."""
        by_name = dict(parameters)
        for path in self.changes(parameters) | changes:
            layout = changes.get(path) or self.initial[path]
            is_known = all(name in by_name for names in layout for name in names)
            if not is_known or path not in self.optimizers:
                raise StateMismatch(
                    "the saved optimizer has parameter groups that this job can't load",
                    hint="use the code with which the state was saved",
                )
            # Change the list in place, since a wrapper may share it.
            groups = self.optimizers[path].param_groups
            del groups[len(layout) :]
            groups += [dict(groups[0]) for _ in layout[len(groups) :]]
            for group, names in zip(groups, layout, strict=True):
                group["params"] = [by_name[name] for name in names]
            # `state_dict` fails on the moments of a parameter that is in no group.
            getattr(self.optimizers[path], "state", {}).clear()


def require_one_list(optimizer: Any) -> None:
    """`restore` can't give new groups to an inner optimizer that has a list of its own."""
    groups = optimizer.param_groups
    if any(member.param_groups is not groups for member in with_inner_optimizers(optimizer)):
        raise ScriptError(
            f"a step changes the parameter groups of {type(optimizer).__name__}, which can't be "
            "restored because it does not share them with its inner optimizers",
            hint="create all parameter groups at the start, and toggle requires_grad",
            code=Code.UNSUPPORTED_FEATURE,
        )


def layout_of(optimizer: Any, names: dict[int, str]) -> list[list[str]]:
    return [[names[id(weight)] for weight in group["params"]] for group in optimizer.param_groups]


def stored_groups(shared: Tensors) -> Layouts:
    """Reads the groups without decoding the optimizers' states."""
    # `Encoder` stores a dict as ["dict", [[key, value], ...]].
    _, entries = json.loads(to_text(shared[JSON_NAME]))
    layouts: Layouts = json.loads(dict(entries).get(GROUPS, "{}"))
    return layouts


def count_lambdas(schedulers: dict[str, Any]) -> list[int]:
    """A `LambdaLR` has a function for each group, which its `state_dict` omits."""
    return [len(getattr(scheduler, "lr_lambdas", ())) for scheduler in schedulers.values()]
