"""Saves which parameters are in which group of an optimizer, once a step has changed that, as
gradual unfreezing does. An optimizer can load only a state that has the same groups as itself.
"""

import json
from typing import Any

from torch import Tensor

from convoy_worker.process.errors import Code, ScriptError, StateMismatch
from convoy_worker.state.encoding import JSON_NAME
from convoy_worker.tensors.packing import Tensors, to_text

# The key in the shared part of a state. Its value is a `Layouts` as JSON text. A state has it only
# if the groups have changed, which edition 1 refuses.
GROUPS = "<parameter groups>"

# The names of each group's parameters, by the path of the optimizer.
Layouts = dict[str, list[list[str]]]


class ParameterGroups:
    def __init__(self, optimizers: dict[str, Any], parameters: list[tuple[str, Tensor]]) -> None:
        """Both are as `setup()` has left them. Parameters keep these names even if pruned."""
        self.optimizers = optimizers
        self.parameters = dict(parameters)
        self.names = {id(parameter): name for name, parameter in parameters}
        self.initial = {path: self.layout_of(path) for path in optimizers}

    def layout_of(self, path: str) -> list[list[str]]:
        groups = self.optimizers[path].param_groups
        try:
            return [[self.names[id(weight)] for weight in group["params"]] for group in groups]
        except KeyError:
            raise ScriptError(
                "a step gives the optimizer a parameter that the model did not have at the start",
                hint="create all parameters with the model; a step may add them to a group later",
                code=Code.UNSUPPORTED_FEATURE,
            ) from None

    def changes(self) -> Layouts:
        layouts = {path: self.layout_of(path) for path in self.optimizers}
        return {path: layout for path, layout in layouts.items() if layout != self.initial[path]}

    def restore(self, changes: Layouts) -> None:
        """Leaves the groups' settings to `load_state_dict`."""
        for path in self.changes() | changes:
            layout = changes.get(path) or self.initial[path]
            if not all(name in self.parameters for names in layout for name in names):
                raise StateMismatch(
                    "the saved optimizer has parameters that the script's model lacks",
                    hint="use the code and the parameters with which the state was saved",
                )
            # Change the list in place, since a wrapper may share it.
            groups = self.optimizers[path].param_groups
            del groups[len(layout) :]
            groups += [dict(groups[0]) for _ in layout[len(groups) :]]
            for group, names in zip(groups, layout, strict=True):
                group["params"] = [self.parameters[name] for name in names]


def stored_groups(shared: Tensors) -> Layouts:
    """Reads the groups without decoding the optimizers' states."""
    # `Encoder` stores a dict as ["dict", [[key, value], ...]].
    _, entries = json.loads(to_text(shared[JSON_NAME]))
    layouts: Layouts = json.loads(dict(entries).get(GROUPS, "{}"))
    return layouts


def count_lambdas(schedulers: dict[str, Any]) -> list[int]:
    """A `LambdaLR` has a function for each group, which its `state_dict` omits."""
    return [len(getattr(scheduler, "lr_lambdas", ())) for scheduler in schedulers.values()]
