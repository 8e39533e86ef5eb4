"""Computes the recorded rounds with the port, and follows its schedule.

The port runs with ranks, one for each batch that the original computes for an update. It gets the
original's gradients before each update, and its values after each round. So no rounding builds up,
and each difference shows where it arises.
"""

import contextlib
import pickle
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import torch
from torch import Tensor
from torch.optim import Optimizer

from convoy_worker.comparison import entries, recording, samples, updates
from convoy_worker.comparison.findings import Finding, contrast, different
from convoy_worker.comparison.instruments import Instruments
from convoy_worker.comparison.recording import Batch, NamedTensor, Rate, Round
from convoy_worker.comparison.schedule import RateHistory
from convoy_worker.data.datasets import to_device
from convoy_worker.data.loading import Request
from convoy_worker.distributed.peers import Peers
from convoy_worker.distributed.rank import Rank
from convoy_worker.patches import replacing
from convoy_worker.ranks.local_ranks import LocalRank
from convoy_worker.ranks.runner import RankRunner
from convoy_worker.ranks.step import Work
from convoy_worker.tensors.kernel_settings import set_tf32


class Port(Instruments):
    # Set by `attach`.
    runner: RankRunner
    local_ranks: list[LocalRank]
    own_entries: list[NamedTensor]
    # For each rank, its tensors by the index of the original's entry.
    pairs: list[dict[int, Tensor]]

    def __init__(self, folder: Path, form: str) -> None:
        super().__init__()
        self.original = recording.load(folder, 0)
        others = range(1, self.original.world_size)
        self.recordings = [self.original, *(recording.load(folder, rank) for rank in others)]
        # The form "loss" makes one update in each step, so accumulated batches become ranks.
        self.batches_per_step = len(self.original.rounds[0].batches) if form == "loss" else 1
        self.rank_count = self.original.world_size * self.batches_per_step
        self.step = 0
        # For each rank, its batch.
        self.batches: list[Batch] = []
        self.works: list[Work] = []
        self.statistics: dict[int, Tensor] = {}
        self.round = Round()
        # The updates of each rank in this round.
        self.update_counts: Counter[int] = Counter()
        self.differences: list[Finding | None] = []
        self.rates: list[Rate] = []
        self.is_sampling = False

    def rank(self) -> int:
        return Rank.current.index

    def before_model(self) -> None:
        """The port's steps are begun from outside."""

    def before_backward(self) -> None:
        """The port's steps are counted from outside."""

    def attach(self, runner: RankRunner) -> None:
        self.runner = runner
        self.watch_backward()
        set_tf32(False)
        runner.train_without_peers()
        runner.own_ranks(list(range(self.rank_count)))
        self.local_ranks = [runner.ranks.get(rank) for rank in range(self.rank_count)]
        optimizers = self.watch_optimizers()
        self.pairs = []
        for local in reversed(self.local_ranks):
            models = local.state.modules.items()
            owned = {id(weight) for _, weight in local.state.named_parameters()}
            own = [found for found in optimizers if id(found.param_groups[0]["params"][0]) in owned]
            self.own_entries = entries.list_entries(models, own)
            self.pairs.insert(0, entries.pair(self.original.entries, self.own_entries))

    def original_samples(self, batch: Batch) -> list[Any] | None:
        """None unless the port's code can take them."""
        try:
            loaded: list[Any] = pickle.loads(batch.samples)
        except (AttributeError, ImportError):
            # They have a class that only the original defines.
            return None
        return (
            loaded if samples.have_same_form(loaded[0], self.own_sample(batch.indexes[0])) else None
        )

    def own_sample(self, index: Any) -> Any:
        dataset = self.runner.datasets.training
        return samples.load_sample(
            dataset, index % len(dataset) if isinstance(index, int) else index
        )

    def compare_rounds(self) -> Finding | None:
        """Returns the first difference."""
        before = [entry.value for entry in self.original.entries]
        for number, recorded in enumerate(self.original.rounds):
            self.round = recorded
            self.set_values(before)
            self.compute_round(number)
            self.differences.insert(0, self.compare_losses(number))
            counts = len(self.round.updates), self.update_counts[0]
            if counts[0] != counts[1]:
                text = contrast("the number of updates is", *counts)
                hint = "call each optimizer's step() as often as the original does"
                self.differences.insert(0, different("optimizer", text, hint))
            self.differences.extend(self.compare_changes(before))
            if first := next(filter(None, self.differences), None):
                return first._replace(text=f"in step {self.step}, {first.text}")
            before = self.round.values_after
        return None

    def compare_changes(self, before: list[Tensor]) -> Iterator[Finding | None]:
        for index, entry in enumerate(self.original.entries):
            expected, actual = self.round.values_after[index], self.pairs[0].get(index)
            if index in self.statistics and index in self.round.statistics:
                # The original has updated them for each accumulated batch, and rank 0 only once.
                if self.batches_per_step > 1:
                    continue
                expected, actual = self.round.statistics[index], self.statistics[index]
            yield updates.compare_change(entry, before[index], expected, actual)

    @torch.no_grad()
    def set_values(self, values: list[Tensor]) -> None:
        for pairs in self.pairs:
            for index, tensor in pairs.items():
                tensor.copy_(values[index])

    def compute_round(self, number: int) -> None:
        self.losses.clear()
        self.update_counts.clear()
        self.first_call = None
        by_process = [each.rounds[number].batches for each in self.recordings]
        for start in range(0, len(self.round.batches), self.batches_per_step):
            self.batches = [
                own[start + offset] for own in by_process for offset in range(self.batches_per_step)
            ]
            self.works = [
                self.load_work(local, batch)
                for local, batch in zip(self.local_ranks, self.batches, strict=True)
            ]
            self.compute_step()
            self.step += 1

    def load_work(self, local: LocalRank, batch: Batch) -> Work:
        loaded = self.original_samples(batch) or list(map(self.own_sample, batch.indexes))
        self.seed_batch(batch.indexes)
        collated = self.runner.datasets.collate(loaded, Request(True, 0, batch.indexes))
        return Work(local, to_device(collated, self.runner.device), local.rank.index, len(loaded))

    def compute_step(self) -> None:
        with contextlib.ExitStack() as stack:
            for local in self.local_ranks:
                stack.enter_context(replacing(local.seeder, seed=self.seed_rank))
            peers = Peers(range(self.rank_count), self.runner.device)
            self.runner.compute(self.works, self.step, peers)

    def seed_rank(self, *_place: object) -> None:
        self.begin_step(self.batches[self.rank()].indexes)

    def compare_losses(self, number: int) -> Finding | None:
        losses = [each.rounds[number].loss for each in self.recordings]
        means = sum(losses) / len(losses), sum(self.losses.values()) / self.rank_count
        return updates.compare_losses(means, (self.round.first_call, self.first_call))

    def before_update(self, optimizer: Optimizer) -> None:
        rank = self.rank()
        if rank == 0:
            self.record_rates(optimizer)
        number = self.update_counts[rank]
        self.update_counts[rank] += 1
        if self.is_dry_run or number >= len(self.round.updates):
            return
        expected = self.round.updates[number]
        if rank == 0:
            self.statistics = entries.running_statistics(self.original.entries, self.pairs[0])
            indexes = {id(tensor): index for index, tensor in self.pairs[0].items()}
            actual = updates.describe_update(optimizer, indexes)
            for compare in (updates.compare_settings, updates.compare_gradients):
                self.differences.append(compare(self.original.entries, expected, actual))
        for index, gradient in expected.gradients.items():
            weight = self.pairs[rank].get(index)
            if weight is not None and weight.grad is not None and gradient is not None:
                weight.grad.copy_(gradient.to_sparse(1) if weight.grad.is_sparse else gradient)

    def record_rates(self, optimizer: Optimizer) -> None:
        epoch = self.step // self.runner.steps_per_epoch
        self.rates.append(self.describe_rate(optimizer, epoch, self.is_sampling))

    def follow_schedule(self, unsampled_updates: int) -> RateHistory:
        """The dry run: the rest of the job without computing, as the original has done it."""
        self.begin_dry_run()
        skip_step = self.advance_schedulers if self.runner.shorthand else self.compute_step
        try:
            for step in self.remaining_steps(unsampled_updates):
                self.step = step
                skip_step()
        except Exception as error:  # noqa: BLE001 - the script may need real results
            return RateHistory(self.rates, f"failed in the dry run ({error!r})")
        return RateHistory(self.rates, None)

    def remaining_steps(self, unsampled_updates: int) -> Iterator[int]:
        runner = self.runner
        steps_per_round = len(self.original.rounds[0].batches) // self.batches_per_step
        for step in range(self.step, runner.steps):
            self.is_sampling = len(self.rates) > unsampled_updates
            if self.is_sampling and "steps" in runner.training:
                yield step
                return
            position = step % runner.steps_per_epoch
            if (
                not self.is_sampling
                or position < steps_per_round
                or position == runner.steps_per_epoch - 1
            ):
                yield step

    def advance_schedulers(self) -> None:
        """A step of the form "loss", without its loss and its update."""
        assert self.runner.shorthand
        local, progress = self.local_ranks[0], self.runner.progress(self.step)
        optimization = self.runner.shorthand.optimizations[local.rank]
        state = local.state.root
        while state["epochs"] < progress.epoch:
            state["epochs"] += 1
            optimization.advance(
                "epoch", state["epochs"], dict.fromkeys(self.runner.monitors(), 0.0)
            )
        self.record_rates(optimization.optimizer)
        optimization.advance("step", self.step + 1, {})
        with torch.no_grad():
            self.runner.script.call("after_step", state["model"], progress)
