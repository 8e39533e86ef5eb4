"""Checks that steps keep the *structure* of a rank's state: the sizes and types of its tensors. A
new rank gets those from `setup()`, so it could not load any others.
"""

from operator import attrgetter
from typing import Any

from convoy_worker.objects.attributes import differences
from convoy_worker.process.errors import Code, ScriptError, list_names
from convoy_worker.ranks.members import Members
from convoy_worker.state.format import cures_for_new_tensors
from convoy_worker.state.quantizers import is_quantizer_statistic

# The sizes and types, by the name of each tensor.
Structure = dict[str, Any]
SHAPE_AND_DTYPE_OF = attrgetter("shape", "dtype")
GENERAL_CURES = [
    (
        "create all weights and buffers up front, at their final size. If a "
        "module sizes them in its first forward pass, run one where you build the model"
    ),
    "to start training some of them later, toggle requires_grad",
]


class StructureCheck:
    def __init__(self, members: Members) -> None:
        self.initial = structure_of(members)

    def require_same(self, members: Members) -> None:
        current = structure_of(members)
        if current != self.initial:
            require_same_structure(self.initial, current)


def structure_of(members: Members) -> Structure:
    return dict(zip(members.names, map(SHAPE_AND_DTYPE_OF, members.tensors), strict=True))


def require_same_structure(initial: Structure, current: Structure) -> None:
    changed = [
        name for name in differences(initial, current) if not is_resized(name, initial, current)
    ]
    if changed:
        raise ScriptError(
            f"a step changes the size or type of {list_names(changed)}, so a new worker could "
            "not load the state",
            hint=cures_for_new_tensors(changed) or GENERAL_CURES,
            code=Code.UNSUPPORTED_FEATURE,
        )


def is_resized(name: str, initial: Structure, current: Structure) -> bool:
    """Whether this is a quantizer's buffer with only a new shape, which a restore can give it."""
    if name not in initial or name not in current or not is_quantizer_statistic(name, initial):
        return False
    _, initial_dtype = initial[name]
    _, dtype = current[name]
    return bool(dtype == initial_dtype)
