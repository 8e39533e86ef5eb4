"""The `Runner` for a script without `python.ranks`.

Each batch is split into fixed *data shards*. The worker computes its shards one after another on a
single model. A *run* is one attempt at a step, which is repeated if, for example, its gradients did
not fit their scale. For each run, the Rust side calls `begin_run`, then `forward` and `backward`
per shard, then `read_results`. After the last run it calls `apply`.

A *spare* is a worker that owns no shards: it adds zeros to the sums, and applies the same update as
the others. A new spare also computes one shard, only to compare its result with the owner's.

The model's *flags* are each module's `training` and each parameter's `requires_grad`. The script
may change them, so every shard starts from those saved at the end of the previous step.
"""

import contextlib
import itertools
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import convoy_native
import torch
from torch import Tensor

from convoy_worker.data.samples import SampleResults
from convoy_worker.loss.buffer_check import BufferCheck
from convoy_worker.loss.buffers import Buffers
from convoy_worker.loss.collectives import CollectiveCheck, join_world_of_one
from convoy_worker.loss.gradients import GradientSums
from convoy_worker.loss.state import State
from convoy_worker.process.errors import explaining_sizes
from convoy_worker.process.heap import Heap
from convoy_worker.process.needed_keys import need
from convoy_worker.script.original_loop import refuse_inexact_accumulation
from convoy_worker.state.format import MODEL_PREFIX
from convoy_worker.state.optimization import Optimization
from convoy_worker.tensors.distortion import distort
from convoy_worker.tensors.packing import Tensors
from convoy_worker.training.logged_values import ShardValues, read_with_values
from convoy_worker.training.loss_form import average_loss, build_model, split_result, uncompiled
from convoy_worker.training.runner import Runner


class RunResults(NamedTuple):
    # The largest absolute value of each gradient.
    magnitudes: list[float]
    # `losses` has one entry per shard, and `logged` one per shard whose share is not 0.
    losses: list[float]
    logged: list[list[tuple[str, float]]]
    # Whether every shard's changes to the model's buffers were finite.
    are_buffers_finite: bool


class LossRunner(Runner):
    # The per-sample results of the latest `forward`, if the loss has a value for each sample.
    latest_results: SampleResults | None = None

    def join_world(self, script: Path) -> None:
        join_world_of_one()
        self.collectives = CollectiveCheck(script, self.data_shards, self.refuse_shards)

    def leave_world(self) -> None:
        """Undoes `join_world`."""
        self.collectives.undo.close()
        del self.collectives
        if torch.distributed.is_available():
            torch.distributed.destroy_process_group()

    def refuse_shards(self, name: str, what_changes: str, *hints: str) -> None:
        """Refuses a difference that ranks would avoid. Unless it is accepted, `convoy new` chooses
        them.
        """
        if name not in self.refusals.accepted:
            need("python.ranks", True)
        self.refusals.refuse(name, what_changes, *hints)

    def adapt_script(self) -> None:
        self.collectives.find_rank_calls(self.script)

    def build_model(self) -> dict[str, Any]:
        self.seeder.seed("model")
        self.model = build_model(self.script).to(self.device)
        refuse_inexact_accumulation(self.script, self.model)
        self.optimization = Optimization(
            self.script, uncompiled(self.model), self.steps, self.python.get("clip_norm")
        )
        return {"model": uncompiled(self.model)}

    def build_state(self) -> list[Tensor]:
        """Returns the tensors that a step all-reduces after the gradient buckets."""
        plain = uncompiled(self.model)
        self.buffers = Buffers(plain, self.device)
        self.buffer_check = BufferCheck(
            self.buffers, self.data_shards, self.refuse_shards, self.refusals.refuse
        )
        self.heap = Heap()
        self.gradients = GradientSums(self.optimization.trained, self.device, self.is_bitwise)
        self.state = State(
            plain,
            self.optimization,
            self.device,
            self.steps_per_epoch,
            self.script.schedule_settings(),
        )
        return [group.sum for group in self.buffers.groups]

    def trained_sizes(self) -> list[int]:
        return [parameter.numel() for parameter in self.gradients.parameters]

    def arrange_buckets(self) -> tuple[list[list[int]], list[int]]:
        """Returns the parameter indexes in each bucket, and the buckets that started frozen."""
        frozen_buckets = self.gradients.arrange_buckets()
        return self.gradients.members, frozen_buckets

    def allocate_bucket(self, bucket: int) -> Tensor:
        return self.gradients.allocate(bucket)

    def current_flags(self) -> bytes:
        return self.state.flags.current()

    def set_flags(self, flags: list[int]) -> None:
        """Gives a spare the flags that `loss` has left on the other workers."""
        self.state.flags.set(flags)

    def model_tensors(self) -> Tensors:
        model = uncompiled(self.model)
        named = itertools.chain(model.named_parameters(), model.named_buffers())
        return {MODEL_PREFIX + name: tensor for name, tensor in named}

    def optimizer_tensors(self) -> Tensors:
        state = getattr(self.optimization.optimizer, "state", {})
        tensors = {}
        for name, weight in uncompiled(self.model).named_parameters():
            for key, value in state.get(weight, {}).items():
                if isinstance(value, Tensor):
                    tensors[f"the optimizer's {key} of {MODEL_PREFIX}{name}"] = value
        return tensors

    def own_tensors(self, is_new: bool) -> Tensors:
        return {}

    def monitors(self) -> list[str]:
        return self.optimization.monitors()

    def state_tensors(self, engine: str) -> Tensors:
        return self.state.tensors(engine)

    def load_state(self, tensors: Tensors, is_fork: bool) -> str:
        return self.state.load(tensors, is_fork, self.script.batch_changes.own if is_fork else None)

    def extra_state_names(self) -> list[str]:
        _weights, rest = self.state.describe("")
        return list(rest["extra"])

    def train_without_peers(self) -> None:
        """Prepares for a single-process trial, whose steps compute only the first data shard."""
        # The Rust side chooses the shards, so only the buffer check is affected. It compares a
        # shard's buffers with the mean over the shards, which tells nothing if there is only one.
        self.buffer_check.watched.clear()

    def begin_run(self, scales: list[float], limit: float, idle_buckets: list[int]) -> None:
        """Resets the sums and the results. `GradientSums.begin` explains the arguments."""
        self.heap.set_retaining(self.device.type == "cpu")
        self.gradients.begin(scales, limit, idle_buckets)
        self.buffers.begin()
        self.losses: list[Tensor] = []
        self.buffers_are_finite: list[Tensor] = []
        self.sample_results: list[SampleResults] = []
        self.logged: list[ShardValues] = []

    def forward(self, batch: Any, step: int, shard: int, samples: int | None = None) -> Tensor:
        """Returns a batch's mean loss. A per-sample loss must have `samples` values, if given.
        Leaves the logged values in `latest_values`, and per-sample results in `latest_results`.
        """
        self.clear_gradients()
        self.state.flags.restore()
        self.seeder.seed("shard", step, shard)
        with (
            self.autocast(),
            self.kernels.strict_determinism(),
            self.collectives.in_loss(),
            explaining_sizes(self.datasets.size_hint),
            self.debugging(shard),
        ):
            returned = self.script.call("loss", self.model, batch, self.progress(step))
        loss, values = split_result(returned)
        self.latest_values = ShardValues(values, self.warning_log.warn)
        mean, self.latest_results = average_loss(loss, samples)
        distort(mean)
        return mean

    def backward(
        self, loss: Tensor, share: float, loss_scale: float, link: convoy_native.Link, is_last: bool
    ) -> None:
        """Adds the gradients and buffer changes of a shard that has the fraction `share` of the
        step's samples. For the last shard, also submits all sums to `link` to be all-reduced.
        """
        with self.kernels.strict_determinism():
            self.gradients.backward(loss * (share * loss_scale), link, is_last)
        # A share of 0 comes from `contribute_zeros`, or from a shard of which `decode` has dropped
        # every sample. It has no results or values to report.
        self.is_spare = not share
        self.losses.append(loss.detach().to(self.device))
        if not self.is_spare:
            if self.latest_results:
                self.sample_results.append(self.latest_results)
            self.logged.append(self.latest_values)
        self.buffers_are_finite += self.buffers.add(share)
        # Every shard starts from the same buffers. `apply` gives them the mean of the changes.
        self.buffers.restore()
        if is_last:
            # The buffers' sums are numbered after the gradient buckets; see `build_state`.
            for group in range(len(self.buffers.groups)):
                link.submit(len(self.gradients.members) + group)

    def contribute_zeros(self, link: convoy_native.Link) -> None:
        """Takes part in a step as a spare, by acting as a last shard with no samples."""
        if self.losses:
            # A new spare has just computed a shard for comparison. The shard's owner contributes
            # it to the step, so discard these sums.
            self.begin_run(self.gradients.scales, self.gradients.limit, self.gradients.idle_buckets)
        self.clear_gradients()
        zero_loss = torch.zeros((), dtype=torch.float32, device=self.device)
        self.backward(zero_loss, share=0.0, loss_scale=1.0, link=link, is_last=True)

    def read_results(self) -> RunResults:
        """Reads all results of the run, including those per sample, with a single GPU sync."""
        shards = len(self.losses)
        # Per-sample results are reported only if every shard with a share has them.
        by_sample = self.sample_results if len(self.sample_results) == len(self.logged) else []
        scalars = torch.stack(self.losses + self.buffers_are_finite)
        vectors = [
            scalars,
            self.gradients.unread_magnitudes(),
            *itertools.chain.from_iterable(by_sample),
        ]
        contents, logged = read_with_values(vectors, self.logged)
        # Take the results apart in the order of `vectors`.
        lists = iter(contents)
        scalar_values = next(lists)
        losses = scalar_values[:shards]
        are_buffers_finite = all(scalar_values[shards:])
        magnitudes = self.gradients.complete_magnitudes(next(lists))
        self.sample_lists = [tuple(next(lists) for _ in results) for results in by_sample]
        return RunResults(magnitudes, losses, logged, are_buffers_finite)

    def read_sample_results(self) -> list[tuple[list[Any], ...]]:
        """Each shard's losses, labels and predictions in the latest run; empty if not available."""
        return self.sample_lists

    def apply(
        self, step: int, is_present: list[bool] | None, loss_scale: float, kept_share: float = 1.0
    ) -> float:
        """Updates the state from the reduced sums, and returns the step's learning rate.
        `is_present` says which parameters have a gradient. If it is None, the step is skipped: the
        optimizer does not run, but the schedulers and `after_step` do. `kept_share` is the sum of
        the shards' shares, which is below 1 if `decode` has dropped samples.
        """
        learning_rate = self.optimization.learning_rate()
        self.seeder.seed("update", step)
        self.clear_gradients()
        if is_present is not None and kept_share > 0:
            self.gradients.assign(is_present, loss_scale * kept_share)
            self.buffers.apply(kept_share)
            if not self.is_spare:
                self.buffer_check.compare_with_mean(step, self.progress(step).ends_epoch)
            self.optimization.update()
        self.optimization.advance("step", step + 1, {})
        with torch.no_grad(), self.debugging_exceptions("after_step()"):
            self.script.call("after_step", self.model, self.progress(step))
        self.kernels.check_allocations()
        # This names the exact step. On a GPU it would add a wait, so only checkpoints check there.
        if "after_step" in self.script.functions and self.device.type == "cpu":
            self.finite_state.weights.check(self.model_tensors(), step + 1)
        self.state.steps = step + 1
        self.state.flags.save()
        return learning_rate

    def clear_gradients(self) -> None:
        for parameter in self.state.flags.parameters:
            parameter.grad = None

    def roll_back(self) -> None:
        """Undoes a run. Only `apply` changes the weights and optimizer, so they need no undoing."""
        self.clear_gradients()
        self.buffers.restore()
        self.state.flags.restore()

    @contextlib.contextmanager
    def keeping_state(self) -> Iterator[None]:
        """On exit, restores the buffers and flags, and clears the gradients."""
        self.buffers.begin()
        try:
            yield
        finally:
            self.roll_back()

    def run_in_eval_mode(
        self, function: Callable[[Any], Any], shard: int, seed: tuple[object, ...]
    ) -> Any:
        self.seeder.seed(*seed)
        with self.keeping_state(), torch.no_grad():
            self.model.eval()
            results = function(self.model)
            # Call `train` as well as restoring the flags, because a module may override `train` and
            # `eval`.
            self.model.train()
        return results

    def finish_epoch(self, steps: int, metrics: dict[str, float]) -> None:
        # Round up, because with `training.steps` the last epoch may be shorter.
        self.state.epochs = -(-steps // self.steps_per_epoch)
        self.seeder.seed("schedule", steps)
        self.optimization.advance("epoch", self.state.epochs, metrics)
