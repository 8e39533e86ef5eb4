"""Compares the batch, the length of the training, and the learning rates along it."""

import itertools
import math
from collections.abc import Iterator
from typing import NamedTuple

from convoy_worker.comparison.findings import Finding, contrast, different, same, unknown
from convoy_worker.comparison.recording import Rate

# Equal schedules differ by the rounding of float32, if a rate is a tensor.
RATE_TOLERANCE = 1e-5


class RateHistory(NamedTuple):
    """How far a program's loop was followed."""

    rates: list[Rate]
    # Why the loop did not reach its end, if it did not.
    interruption: str | None

    def unsampled(self) -> list[Rate]:
        return [rate for rate in self.rates if not rate.is_sampled]

    def epoch_starts(self) -> dict[int, Rate]:
        epochs = itertools.groupby(self.rates, lambda rate: rate.epoch)
        return {epoch: next(rates) for epoch, rates in epochs}

    def changes_within_epochs(self) -> bool:
        places = {(rate.epoch, rate.optimizer) for rate in self.unsampled()}
        values = {(rate.epoch, rate.optimizer, *rate.rates) for rate in self.unsampled()}
        return len(values) > len(places)


def compare_batch(
    shard: int, parts: int, global_batch: int, data_shards: int, has_batch_norm: bool
) -> Finding:
    """The original computes `parts` batches of `shard` samples for one of the port's steps."""
    if shard * parts != global_batch:
        text = contrast("the number of samples in a step is", shard * parts, global_batch)
        hint = (
            f"set training.global_batch = {shard * parts}, or start the original with as many "
            "processes as it trains with"
        )
        return different("batch", text, hint)
    if parts != data_shards and has_batch_norm:
        text = contrast("BatchNorm's batch is", shard, f"{global_batch / data_shards:g}")
        return different("batch", text, f"set training.data_shards = {parts}")
    if parts != data_shards:
        text = (
            f"{global_batch} samples, but a loss other than a mean differs unless "
            f"training.data_shards = {parts}"
        )
        return unknown("batch", text)
    return same("batch", f"{global_batch} samples")


def compare_epoch_length(original_steps: int, steps: int) -> Finding:
    if original_steps == steps:
        return same("epoch", f"{steps:,} steps")
    text = contrast("the number of steps in an epoch is", original_steps, steps)
    hint = (
        "set training.drop_last, or else training.short_last_batch, as the original's loader has it"
    )
    return different("epoch", text, hint)


def compare_epochs(original: RateHistory, epochs: int, has_patience: bool) -> Finding:
    reached = original.rates[-1].epoch + 1
    if reached <= epochs and original.interruption:
        return unknown("length", f"in epoch {reached}, the original {original.interruption}")
    if reached < epochs and has_patience:
        return unknown("length", "the original stops early if its metrics don't improve")
    if reached == epochs:
        return same("length", f"{epochs:,} epochs")
    number = f"at least {reached}" if original.interruption else reached
    hint = "set training.epochs, or training.patience if the original stops early"
    return different("length", contrast("the number of epochs is", number, epochs), hint)


def compare_updates(original: RateHistory, port: RateHistory) -> Finding:
    """For a job that has a number of steps instead of epochs."""
    both = original, port
    counts = [len(history.rates) for history in both]
    is_exact = [
        not history.interruption and history.rates == history.unsampled() for history in both
    ]
    if all(is_exact) and counts[0] == counts[1]:
        return same("length", f"{counts[0]:,} updates")
    if counts[0] == counts[1] or not is_exact[counts.index(min(counts))]:
        return unknown("length", f"both make at least {min(counts):,} updates")
    numbers = [
        count if exact else f"at least {count}"
        for count, exact in zip(counts, is_exact, strict=True)
    ]
    return different("length", contrast("the number of updates is", *numbers), "set training.steps")


def compare_rates(original: RateHistory, port: RateHistory, by_epochs: bool) -> Iterator[Finding]:
    followed = list(zip(original.unsampled(), port.unsampled(), strict=False))
    for number, (expected, actual) in enumerate(followed, start=1):
        if expected.optimizer != actual.optimizer:
            numbers = expected.optimizer + 1, actual.optimizer + 1
            text = contrast(f"update {number:,} is made by optimizer", *numbers)
            yield different("schedule", text, "check in which steps each optimizer updates")
            return
        if difference := rate_difference(f"update {number:,}", expected, actual):
            yield difference
            return
    text = f"the learning rates of {len(followed):,} updates"
    is_sampled = len(original.rates) > len(original.unsampled())
    # Leaving out steps may itself change rates that follow the steps.
    if is_sampled and by_epochs and not original.changes_within_epochs():
        starts = port.epoch_starts()
        for epoch, expected in original.epoch_starts().items():
            if difference := rate_difference(
                f"epoch {epoch + 1}", expected, starts.get(epoch, expected)
            ):
                yield difference
                return
        text += ", and those at the start of each later epoch"
    elif is_sampled:
        yield unknown("schedule", f"the learning rates after update {len(followed):,}")
    yield same("schedule", text)
    for owner, history in (("original", original), ("port", port)):
        if history.interruption:
            where = f"after epoch {history.rates[-1].epoch + 1}"
            yield unknown("schedule", f"the rest, since the {owner} {history.interruption} {where}")


def rate_difference(where: str, original: Rate, port: Rate) -> Finding | None:
    pairs = itertools.zip_longest(original.rates, port.rates, fillvalue=math.nan)
    if all(math.isclose(*pair, rel_tol=RATE_TOLERANCE, abs_tol=1e-14) for pair in pairs):
        return None
    both = [" and ".join(f"{value:.6g}" for value in rate.rates) for rate in (original, port)]
    hint = "check the scheduler's arguments, and whether it advances after each step or each epoch"
    return different("schedule", contrast(f"the learning rate in {where} is", *both), hint)
