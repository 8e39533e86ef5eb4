"""Reads the state of a LightningModule without `fit()` that an earlier release trained with ranks
but without a Trainer; see `migrations`. Rank 0 supplies the buffers and attributes of all ranks.

With automatic optimization, that state is a `Shorthand`'s. With manual optimization, it has the
lists "optimizers" and "schedulers", the module's changed "attributes", its objects under "self",
and the counters "global_step" and "started_epochs".
"""

import json
import operator
from typing import Any

import torch
from torch import nn

from convoy_worker.distributed.rank import Rank
from convoy_worker.ranks.encoding import RankDecoder
from convoy_worker.ranks.snapshot import read_rank_zero
from convoy_worker.ranks.state import RankState
from convoy_worker.state.encoding import Decoder, Encoder
from convoy_worker.state.format import (
    RANKS_VERSION,
    check_shapes,
    load_entries,
    stored_entries,
)
from convoy_worker.state.migrations import load_buffers
from convoy_worker.tensors.packing import Tensors

OBJECT_PREFIX = "self."


def has_imitated_ranks(tensors: Tensors) -> bool:
    """Only the state of a real Trainer lists its weights."""
    entries = stored_entries(tensors)
    return bool(entries["version"] == RANKS_VERSION) and "weights" not in entries


class ImitatedRanks:
    """Has the members of a `LossFormState` that Lightning's `continue_job` uses."""

    def __init__(self, tensors: Tensors, state: RankState) -> None:
        """`state` is that of the new rank."""
        self.state = state
        self.captured = read_rank_zero(tensors)
        self.decoder = RankDecoder(self.captured.private, Rank.world.device, {})
        self.private: dict[str, Any] = self.decoder.value
        self.engine: str = stored_entries(tensors)["engine"]
        self.steps: int = json.loads(self.engine)["updates"]
        # Only the counters that have changed are stored.
        counters = self.private["values"][""]
        # That release ended an epoch only in the first step of the next one.
        self.epochs: int = counters.get("epochs", counters.get("started_epochs", 1) - 1)
        self.manual_updates: int = counters.get("global_step", 0)

    @torch.no_grad()
    def load_into(self, model: nn.Module, _optimizer: Any, _schedulers: list[Any]) -> None:
        state = self.state
        current = state.describe()
        check_shapes(current.weights | current.buffers, self.captured.weights)
        load_entries(model, "", self.captured.weights, self.private["extra"])
        load_buffers(current.private["buffers"], self.private["buffers"])
        state.flags["model"].load_changes(self.private["changed_flags"]["model"])
        self.load_optimizers()
        if "attributes" in self.private["objects"]:
            self.load_attributes(model)
        self.decoder.load_object_states()

    def load_optimizers(self) -> None:
        state = self.state
        own = state.describe_shared()
        own["optimizer"] = own["optimizers.0"]
        decoder = Decoder(self.captured.shared, Rank.world.device, Encoder(own).objects)
        stored = decoder.value
        if "optimizer" in stored:
            stored["optimizers.0"] = stored["optimizer"]
        state.restore_shared(decoder)

    def load_attributes(self, model: nn.Module) -> None:
        attributes = self.private["objects"]["attributes"]
        vars(model).update(attributes["values"][""])
        for name in attributes["removed"][""]:
            vars(model).pop(name, None)
        for path, values in self.private["values"].items():
            if path.startswith(OBJECT_PREFIX):
                vars(object_at(model, path)).update(values)
        for path, stored in self.private["objects"].items():
            if path.startswith(OBJECT_PREFIX):
                object_at(model, path).load_state_dict(stored)

    def load_loss_scale(self, scaler: Any) -> None:
        if scaler is not None and (stored := self.private["objects"].get("scaler")):
            scaler.load_state_dict(stored)


def object_at(model: nn.Module, path: str) -> Any:
    return operator.attrgetter(path.removeprefix(OBJECT_PREFIX))(model)
