"""Implements the reproducibility checks (`Checks`) and the diagnostic recomputation of a data shard
(`Inspection`) for a script without `python.ranks`, which has a single model and a `loss()`.

The base classes, in `diagnostics`, decide what to compute and compare. The classes here run the
passes. `runner.keeping_state()` undoes a pass's effects on the buffers and gradients.
"""

import contextlib
from collections import deque
from collections.abc import Iterator
from typing import Any, NamedTuple

import convoy_native
import torch

from convoy_worker.data.datasets import BatchSource
from convoy_worker.diagnostics.checks import VARYING_VALUES, Checks, ValidationBatch, hash_of
from convoy_worker.diagnostics.comparisons import stable_differences
from convoy_worker.diagnostics.inspection import Inspection, ObservedPass, ShardInStep
from convoy_worker.diagnostics.observer import Observer, is_finite
from convoy_worker.loss.runner import LossRunner
from convoy_worker.loss.startup_values import StartupValues
from convoy_worker.objects.attributes import Snapshot, container_of, differences
from convoy_worker.process.errors import Code, NodeError, ScriptError, classify, list_names
from convoy_worker.state.encoding import Encoder
from convoy_worker.state.schedule_free import check_needs_no_mode
from convoy_worker.tensors.compilation import without_compilation
from convoy_worker.tensors.kernel_settings import may_have_fused_attention
from convoy_worker.tensors.packing import digest
from convoy_worker.training.loss_form import refuse_summed_loss, uncompiled


class ProbedPass(NamedTuple):
    """What `probe_batch` saw in one pass. `review_first_batches` compares the latest two."""

    has_gradients: bool
    buffer_digests: Snapshot


class LossChecks(Checks):
    def __init__(self, runner: LossRunner) -> None:
        super().__init__(runner)
        self.loss_runner = runner
        self.function = self.terms.loss
        self.result = f"the gradients of {self.function}"
        self.model_cures = [self.terms.unsaved_value_cure]
        self.latest_passes: deque[ProbedPass] = deque(maxlen=2)
        check_needs_no_mode(runner.optimization.optimizer)

    def probe_batch(self, batch: Any, step: int, shard: int) -> str:
        """Computes a batch without an update, and returns a digest of its gradients and buffers."""
        runner = self.loss_runner
        with runner.keeping_state():
            loss = runner.forward(batch, step, shard)
            if any(parameter.grad is not None for parameter in runner.gradients.parameters):
                raise ScriptError(
                    f"{self.function} calls backward(), but Convoy runs the backward pass itself",
                    hint="remove the call and return the loss",
                )
            if step == 0:
                refuse_summed_loss(runner.script, loss)
            # The base class's `choose_attention` reads this result of the probe.
            if runner.kernels.is_strict:
                self.may_have_fused_attention = may_have_fused_attention(loss)
            else:
                self.may_have_fused_attention = False
            if loss.requires_grad:
                with runner.kernels.strict_determinism():
                    loss.backward()
            gradients = [
                parameter.grad.to_dense()
                for parameter in runner.gradients.parameters
                if parameter.grad is not None
            ]
            runner.buffer_check.check_start_values()
            self.latest_passes.append(ProbedPass(bool(gradients), runner.buffer_check.digests()))
            return runner.digest([*gradients, *runner.model.buffers()])

    def review_first_batches(self) -> None:
        """Compares the latest two passes, which computed different batches."""
        first, other = self.latest_passes
        differing_buffers = differences(first.buffer_digests, other.buffer_digests)
        self.loss_runner.buffer_check.report(differing_buffers)
        if not (first.has_gradients or other.has_gradients):
            raise ScriptError(
                "the loss has no gradient for any parameter of the optimizer",
                hint=f"look for detach(), item() and no_grad() in {self.function}",
            )

    def reset_baseline(self) -> None:
        super().reset_baseline()
        runner = self.loss_runner
        self.startup_values = StartupValues(
            uncompiled(runner.model), runner.optimization.optimizer, self.attributes
        )

    def has_new_drift(self) -> bool:
        """Drift that was harmless at one checkpoint is checked again, since it may matter later."""
        return bool(self.startup_values.changed_paths())

    def check_drift(
        self, source: BatchSource, step: int, validation: ValidationBatch | None
    ) -> None:
        """Compares this worker's results with those that a new worker would get."""
        when = f"between a running worker and a new one with the same state after step {step + 1}"
        drift = self.startup_values.changed_paths()
        if validation:
            self.compare_evaluations(when, drift, validation, step)
        if self.is_repeatable:
            self.compare_losses(when, drift, source, step)

    def compare_evaluations(
        self, when: str, drift: list[str], validation: ValidationBatch, step: int
    ) -> None:
        """A new worker may evaluate before it has computed any step."""
        trained = self.probe_evaluation(validation, step)

        def evaluate_as_new() -> Snapshot:
            cure = self.terms.unsaved_evaluation_cure
            with self.as_new_worker(self.terms.evaluate, drift, cure):
                return self.probe_evaluation(validation, step)

        if metrics := stable_differences(trained, evaluate_as_new(), evaluate_as_new):
            raise self.evaluation_fault(when, metrics, drift)

    def compare_losses(self, when: str, drift: list[str], source: BatchSource, step: int) -> None:
        trained = self.probe(source, step, 0)
        with self.as_new_worker(self.function, drift, self.terms.unsaved_value_cure):
            new = self.probe(source, step, 0)
        if new != trained:
            raise self.fault(when, [trained, new], drift)

    @contextlib.contextmanager
    def as_new_worker(self, function: str, drift: list[str], cure: str) -> Iterator[None]:
        """Blames `drift` for an exception in `function`, which has just run without one."""
        with self.startup_values.reverted():
            try:
                yield
            except Exception as error:
                if isinstance(classify(error), NodeError):
                    raise
                raise ScriptError(
                    f"{function} would fail on a new worker, with {error!r}",
                    cause=f"{VARYING_VALUES}: {list_names(map(container_of, drift))}",
                    hint=cure,
                    code=Code.UNSAVED_STATE,
                ) from error

    def backward_with_digests(
        self,
        loss: torch.Tensor,
        share: float,
        loss_scale: float,
        link: convoy_native.Link,
        is_last: bool,
    ) -> Snapshot:
        """Runs `LossRunner.backward`, and returns digests of the shard's gradients and buffers."""
        runner = self.loss_runner
        runner.gradients.digests = {}
        try:
            runner.backward(loss, share, loss_scale, link, is_last)
            return {
                "gradients": hash_of(runner.gradients.digests),
                "buffers": digest(group.latest for group in runner.buffers.groups),
            }
        finally:
            runner.gradients.digests = None

    def state_digests(self) -> Snapshot:
        """A digest of each weight, buffer and other part of the state, except Rust's part."""
        weights, rest = self.loss_runner.state.describe(engine="")
        # Name the non-persistent buffers and the modules' extra state like the weights.
        model_parts = {**rest.pop("buffers"), **rest.pop("extra")}
        model_entries = {f"model.{name}": value for name, value in model_parts.items()}
        entries = {**weights, **model_entries, **rest}
        digests: Snapshot = {}
        for name, value in entries.items():
            if isinstance(value, torch.Tensor):
                digests[name] = self.runner.digest([value])
            else:
                digests[name] = self.runner.digest(Encoder(value).tensors.values())
        return digests

    def inspection(self, source: BatchSource, location: tuple[int, int, int, int]) -> Inspection:
        return LossInspection(self.loss_runner, source, ShardInStep(*location))


class LossInspection(Inspection):
    def __init__(self, runner: LossRunner, source: BatchSource, where: ShardInStep) -> None:
        super().__init__(runner, uncompiled(runner.model), source, where.samples)
        self.loss_runner = runner
        self.where = where

    def run_forward(self, batch: Any, samples: int) -> None:
        with self.loss_runner.keeping_state():
            self.loss_runner.forward(batch, self.where.step, self.where.shard, samples)

    def compute(self, batch: Any, samples: int, observer: Observer | None) -> ObservedPass:
        """Runs without loss scaling, because a step is skipped only if no smaller scale helps."""
        runner = self.loss_runner
        # Some buffers, such as a running minimum, are infinite on purpose.
        finite_buffers = [name for name, buffer in self.model.named_buffers() if is_finite(buffer)]
        with runner.keeping_state(), without_compilation():
            with observer.observing() if observer else contextlib.nullcontext():
                loss = runner.forward(batch, self.where.step, self.where.shard, samples)
            if observer:
                observer.watch_backward(loss)
            if loss.requires_grad:
                # Weight the loss by this batch's share of the step's samples, as training does.
                share = samples / self.where.step_samples
                with runner.kernels.strict_determinism():
                    (loss * share).backward()
            bad_buffer = next(
                (name for name in finite_buffers if not is_finite(self.model.get_buffer(name))),
                None,
            )
            gradients = [parameter.grad for parameter in runner.gradients.parameters]
            return ObservedPass(
                operations=observer.operations if observer else [],
                layer_outputs=observer.layer_outputs if observer else [],
                results=(
                    runner.latest_results.to_lists() if runner.latest_results else ([], [], [])
                ),
                is_finite=not bad_buffer and is_finite([loss, gradients]),
                bad_loss=observer.writer_of(loss) if observer and not is_finite(loss) else None,
                bad_buffer=bad_buffer,
            )
