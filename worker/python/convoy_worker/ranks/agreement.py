"""Checks that the ranks of one worker have equal weights, optimizers and schedulers, and names the
entries that differ.
"""

from collections.abc import Callable, Iterable
from typing import Any

from torch import Tensor

from convoy_worker.objects.attributes import Snapshot, differences
from convoy_worker.process.errors import Code, ScriptError, list_names
from convoy_worker.ranks.cures import (
    EQUAL_SETTINGS_CURE,
    EQUAL_WEIGHTS_CURES,
    SPLIT_OPTIMIZER_CURE,
)
from convoy_worker.ranks.state import RankState
from convoy_worker.state.encoding import Encoder
from convoy_worker.state.format import MODEL_PREFIX
from convoy_worker.state.optimization import parameters_of

SHARED_PART = "the optimizers or schedulers"

Digest = Callable[[Iterable[Tensor]], str]


def require_agreement(states: list[RankState], digest: Digest) -> None:
    digests = [part_digests(state, digest) for state in states]
    for state, other in zip(states[1:], digests[1:], strict=True):
        if names := differences(digests[0], other):
            weights = [name for name in names if name != SHARED_PART]
            raise disagreement(states[0], state, weights, digest)


def disagreement(
    first: RankState, second: RankState, weights: list[str], digest: Digest
) -> ScriptError:
    """`weights` names those that differ."""
    own = entry_digests(first, digest)
    other = entry_digests(second, digest)
    entries = differences(own, other)
    cures = list(EQUAL_WEIGHTS_CURES)
    # With equal weights, the ranks have averaged their gradients or exchanged their updates.
    if not weights:
        has_unequal_moments = optimized_with_state(first) != optimized_with_state(second)
        cures = [SPLIT_OPTIMIZER_CURE if has_unequal_moments else EQUAL_SETTINGS_CURE]
    return ScriptError(
        f"after a step, ranks {first.rank.index} and {second.rank.index} differ in "
        f"{list_names(weights + entries) or SHARED_PART}",
        hint=cures,
        code=Code.RANKS_DISAGREE,
    )


def part_digests(state: RankState, digest: Digest) -> Snapshot:
    captured = state.capture()
    weights = {
        name.removeprefix(MODEL_PREFIX): digest([tensor])
        for name, tensor in captured.weights.items()
    }
    return {**weights, SHARED_PART: digest(captured.shared.values())}


def entry_digests(state: RankState, digest: Digest) -> Snapshot:
    """A digest of each entry of the optimizers and schedulers, such as `sgd.state[bias].step`."""
    names = {id(parameter): name for name, parameter in state.named_parameters()}
    entries: dict[str, Any] = {}
    for path, optimizer in state.optimizers.items():
        for index, group in enumerate(optimizer.param_groups):
            settings = {key: value for key, value in group.items() if key != "params"}
            entries |= flattened(f"{path}.param_groups[{index}]", settings)
        for parameter in parameters_of(optimizer):
            moments = moments_of(optimizer, parameter)
            entries |= flattened(f"{path}.state[{names[id(parameter)]}]", moments)
    for path, scheduler in state.schedulers.items():
        entries |= flattened(path, scheduler.state_dict())
    return {name: digest(Encoder(value).tensors.values()) for name, value in entries.items()}


def flattened(path: str, value: Any) -> dict[str, Any]:
    if isinstance(value, dict):
        return {f"{path}.{key}": item for key, item in value.items()}
    return {path: value}


def optimized_with_state(state: RankState) -> list[bool]:
    return [
        bool(flattened("", moments_of(optimizer, parameter)))
        for optimizer in state.optimizers.values()
        for parameter in parameters_of(optimizer)
    ]


def moments_of(optimizer: Any, parameter: Tensor) -> Any:
    # A wrapper may have no `state`.
    return getattr(optimizer, "state", {}).get(parameter, {})
