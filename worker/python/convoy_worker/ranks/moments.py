"""Encodes the *shared* part of a rank's state (optimizers and schedulers) in every step, without
encoding each of the optimizers' *moments*, the tensors that they keep for every weight, anew.
"""

import json
import uuid
from itertools import chain
from typing import Any, NamedTuple

from torch import Tensor

from convoy_worker.state.encoding import ROOT, Encoder
from convoy_worker.tensors.copying import layout_of
from convoy_worker.tensors.packing import DTYPE_NAMES

# Stands in for the JSON of an optimizer's moments. No state contains this string.
PLACEHOLDER = uuid.uuid4().hex


class EncodedMoments(NamedTuple):
    # All that the other two fields depend on.
    layout: list[Any]
    json: str
    # The name of each moment in `Encoder.tensors`.
    names: list[str]


class SharedEncoder(Encoder):
    """Gives the same result as `Encoder`."""

    def __init__(self, states: dict[str, Any], earlier: dict[str, EncodedMoments]) -> None:
        """`states` has the `state_dict` of each optimizer and scheduler by its path. `earlier`
        starts empty, and is updated for the next encoder.
        """
        self.earlier = earlier
        self.moment_paths = {f"{ROOT}.{path}.state" for path in states}
        # The text for each placeholder, in order.
        self.insertions: list[str] = []
        super().__init__(states)

    def to_json(self, value: Any) -> str:
        text, *pieces = super().to_json(value).split(f'"{PLACEHOLDER}"')
        for insertion, piece in zip(self.insertions, pieces, strict=True):
            text += insertion + piece
        return text

    def encode(self, value: Any, path: str) -> Any:
        # A parameter group lists the index of each of its weights.
        if type(value) is list and set(map(type, value)) == {int}:
            return ["list", value, None]
        moments = list_moments(value) if path in self.moment_paths else []
        if not moments:
            return super().encode(value, path)
        layout = [
            # A name depends on those that are already taken.
            list(self.tensors),
            list(value),
            list(map(list, value.values())),
            layout_of(moments),
        ]
        earlier = self.earlier.get(path)
        if earlier and earlier.layout == layout:
            self.tensors.update(zip(earlier.names, moments, strict=True))
            self.insertions.append(earlier.json)
            return PLACEHOLDER
        first_index = len(self.tensors)
        encoded = super().encode(value, path)
        # Tensors of other types are converted, which has to be repeated in each step.
        if all(moment.dtype in DTYPE_NAMES for moment in moments):
            names = list(self.tensors)[first_index:]
            self.earlier[path] = EncodedMoments(layout, json.dumps(encoded), names)
        return encoded


def list_moments(state: Any) -> list[Tensor]:
    """The values of an optimizer's state if it has a dict of tensors for each weight's index;
    otherwise none.
    """
    if type(state) is not dict or set(map(type, state)) != {int}:
        return []
    if set(map(type, state.values())) != {dict}:
        return []
    values = list(chain.from_iterable(map(dict.values, state.values())))
    return values if set(map(type, values)) == {Tensor} else []
