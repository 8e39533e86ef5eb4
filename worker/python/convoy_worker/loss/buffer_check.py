"""Refuses a buffer to which data shards (the micro-batches of a step) write different values.

After each step, buffers are averaged over the shards. That is correct for a running average, but
corrupts a buffer such as a queue of embeddings.

There are two checks. At startup, `LossChecks` compares the `digests` after two different batches.
During training, `compare_with_mean` catches buffers that only begin to differ later.

`check_start_values` refuses the values from which the mean can't be computed well.
`check_names` refuses buffers and parameters that training has added or removed.
"""

from collections.abc import Iterable

import torch
from torch import nn

from convoy_worker.loss.buffers import FRACTION_BITS, Buffers, find_buffer
from convoy_worker.objects.attributes import Snapshot
from convoy_worker.process.errors import list_names
from convoy_worker.script.refusals import Refuse
from convoy_worker.state.format import cures_for_new_tensors
from convoy_worker.state.quantizers import is_quantizer_statistic
from convoy_worker.tensors.packing import digest

# The entry of `python.accept` that agrees to the mean.
FEATURE = "averaged_buffers"
STATISTICS = ("running_mean", "running_var", "num_batches_tracked")
# A model may update a buffer only every N steps. With a prime interval, a check eventually falls on
# such a step for any common N.
CHECK_EVERY_STEPS = 17
# The mean is computed in fixed point. This is far above its rounding error, so rounding alone
# causes no refusal.
TOLERANCE = 1e-5
# The rounding error is relative to a value's size before the step. It exceeds the tolerance if the
# value shrinks by more than this factor.
MAX_SHRINK_FACTOR = TOLERANCE * 2**FRACTION_BITS


class BufferCheck:
    def __init__(
        self, buffers: Buffers, data_shards: int, refuse_mean: Refuse, refuse: Refuse
    ) -> None:
        """`refuse_mean` is for the differences that ranks would avoid."""
        self.buffers = buffers
        self.refuse_mean = refuse_mean
        self.refuse = refuse
        self.names = tensor_names(buffers.model)
        slots = [slot for group in buffers.groups for slot in group.slots.items()]
        # The module and key of each buffer that may still be refused, by its full name.
        self.watched = {
            name: slot for name, slot in slots if data_shards > 1 and not is_statistic(*slot)
        }

    def digests(self) -> Snapshot:
        """Hashes the current values of the watched buffers."""
        buffers = {name: find_buffer(*slot) for name, slot in self.watched.items()}
        return {name: digest([buffer]) for name, buffer in buffers.items() if buffer is not None}

    @torch.no_grad()
    def check_start_values(self) -> None:
        """Call this after a shard's pass, before its buffers are restored."""
        for group in self.buffers.groups:
            views = zip(group.slots.items(), group.start_views, group.live(), strict=True)
            for (name, slot), start, own in views:
                if not is_statistic(*slot) and has_inexact_mean(start.double(), own.double()):
                    self.refuse_mean(
                        FEATURE,
                        f"the buffer model.{name} starts with huge or non-finite values, so "
                        "Convoy can't compute the mean of the data shards' new values precisely",
                        "start it nearer to those values, or set python.ranks = true, which gives "
                        "each shard its own buffers",
                    )

    def compare_with_mean(self, step: int, ends_epoch: bool) -> None:
        """Refuses buffers whose value after this worker's last shard differs from the mean, and
        those that have no mean because they are new.
        """
        if not (ends_epoch or step % CHECK_EVERY_STEPS == 0):
            return
        self.check_names()
        if not self.watched:
            return
        # Once a step's changes are applied, `start_views` hold the mean over all shards.
        are_close: dict[str, torch.Tensor] = {}
        for group in self.buffers.groups:
            views = zip(group.slots, group.latest_views, group.start_views, strict=True)
            for name, own, mean in views:
                if name in self.watched:
                    are_close[name] = torch.isclose(
                        own, mean, rtol=TOLERANCE, atol=TOLERANCE, equal_nan=True
                    ).all()
        # Read all results together, so that the CPU synchronizes with the GPU only once.
        results = torch.stack(list(are_close.values())).tolist()
        self.report(name for name, is_close in zip(are_close, results, strict=True) if not is_close)

    def check_names(self) -> None:
        changed = sorted(self.names ^ tensor_names(self.buffers.model))
        if changed:
            cures = cures_for_new_tensors(changed)
            self.refuse(
                "new_tensors",
                f"training has added or removed {list_names(changed)}, so a new worker or a "
                "resumed job can't load the state",
                *(cures or ["create all parameters and buffers where you build the model"]),
            )

    def report(self, names: Iterable[str]) -> None:
        """Refuses these buffers, and stops watching them."""
        new = []
        for name in list(names):
            if name in self.watched:
                del self.watched[name]
                new.append(f"model.{name}")
        if new:
            self.refuse_mean(
                FEATURE,
                f"data shards write different values to the buffer {list_names(new)}, and Convoy "
                "averages them after each step. That suits a running average, but corrupts a "
                "queue or a memory bank",
                "for those, set python.ranks = true, which gives each shard its own buffers",
            )


def tensor_names(model: nn.Module) -> set[str]:
    """Includes every name of a tied tensor, so that tying weights changes nothing."""
    tensors = (
        *model.named_parameters(remove_duplicate=False),
        *model.named_buffers(remove_duplicate=False),
    )
    return {f"model.{name}" for name, _ in tensors}


def has_inexact_mean(start: torch.Tensor, own: torch.Tensor) -> bool:
    """`own` is a buffer after one shard's pass, and `start` is that buffer before it."""
    was_finite = start.isfinite()
    is_finite = own.isfinite()
    limit = MAX_SHRINK_FACTOR * own.abs().clamp(min=1)
    has_shrunk = was_finite & (start.abs() > limit)
    # A shard that leaves a non-finite value unchanged counts as `NOT_FINITE_BASE` in the mean. That
    # is to be expected if this shard has replaced only some of them.
    is_partly_replaced = (~was_finite & is_finite).any() & (~was_finite & ~is_finite).any()
    return bool(has_shrunk.any() | is_partly_replaced)


def is_statistic(module: nn.Module, key: str) -> bool:
    """Whether the buffer holds statistics of a normalization or a quantizer, which are safe to
    average.
    """
    if is_quantizer_statistic(key, module._buffers):
        return True
    return key in STATISTICS or any(
        kind.__name__.endswith(("Norm", "Norm1d", "Norm2d", "Norm3d"))
        for kind in type(module).__mro__
    )
