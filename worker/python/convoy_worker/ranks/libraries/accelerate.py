"""Supports the `Accelerator` of Hugging Face Accelerate in a script of the "step" form.

Accelerate has three global states. `PartialState` and `AcceleratorState` hold settings, so all
ranks share them, and only the rank's index in them is switched. Steps change `GradientState`, so
each rank has its own.

A script with a Trainer was written for one process, so its ranks are *hidden*: Accelerate reports
one process, except within `showing_ranks`.
"""

import contextlib
import functools
import os
import sys
from collections.abc import Callable, Iterator
from typing import Any, ClassVar

import torch
from torch.utils._pytree import tree_map_only

from convoy_worker import patches
from convoy_worker.distributed.process_group import refuse
from convoy_worker.distributed.rank import Rank
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.job_code import calling_line
from convoy_worker.ranks.evaluation import EvaluationLockstep
from convoy_worker.ranks.libraries.variables import keep_per_rank

SUPPORTED_TYPES = ("NO", "MULTI_CPU", "MULTI_GPU")
OWN_ACCELERATOR_CURE = "create the Accelerator in setup(), and add it to the dict that it returns"
# The environment variables from which Accelerate and scripts learn that there are other processes.
WORLD_VARIABLES = ("LOCAL_RANK", "WORLD_SIZE")


class Visibility:
    hides_ranks = False
    # The ranks that are within `showing_ranks`.
    showing: ClassVar[set[Rank]] = set()


class Accelerator:
    """The `LibraryPart` for one of Accelerate's Accelerators."""

    def __init__(self, accelerator: Any) -> None:
        self.accelerator = accelerator

    def objects(self) -> list[Any]:
        return [self.accelerator, self.accelerator.scaler]

    def read(self) -> dict[str, Any]:
        accelerator = self.accelerator
        trigger = accelerator.flag_tensor
        return {
            "step": accelerator.step,
            "sync_gradients": accelerator.gradient_state.sync_gradients,
            "accumulation": dict(accelerator.gradient_state.plugin_kwargs),
            "trigger": None if trigger is None else int(trigger),
            "scaler": accelerator.scaler.state_dict() if accelerator.scaler else None,
            "overflows": [optimizer._is_overflow for optimizer in accelerator._optimizers],
        }

    def write(self, values: dict[str, Any]) -> None:
        accelerator = self.accelerator
        accelerator.step = values["step"]
        accelerator.gradient_state.sync_gradients = values["sync_gradients"]
        accelerator.gradient_state.plugin_kwargs = values["accumulation"]
        accelerator.flag_tensor = None
        if values["trigger"] is not None:
            accelerator.flag_tensor = torch.tensor(values["trigger"], device=accelerator.device)
        if accelerator.scaler:
            accelerator.scaler.load_state_dict(values["scaler"])
        for optimizer, overflow in zip(accelerator._optimizers, values["overflows"], strict=True):
            optimizer._is_overflow = overflow


def hide_ranks() -> None:
    """Call this before importing a script whose Trainer runs on ranks."""
    Visibility.hides_ranks = True
    for name in WORLD_VARIABLES:
        os.environ.pop(name, None)


@contextlib.contextmanager
def showing_ranks() -> Iterator[None]:
    """Connects Accelerate to the hidden ranks, for code that works on the current rank's data."""
    rank = Rank.current
    Visibility.showing.add(rank)
    switch_to(rank)
    try:
        yield
    finally:
        Visibility.showing.discard(rank)
        switch_to(rank)


def follow_rank(_module: str) -> None:
    Rank.world.switch_hooks.append(switch_to)


def switch_to(rank: Rank) -> None:
    values: dict[str, Any] = {"process_index": rank.index}
    if Visibility.hides_ranks:
        values |= visible_world(rank)
    for shared_state in patches.ACCELERATE_RANK.values():
        # It is empty until the script creates an Accelerator.
        if shared_state:
            shared_state.update(values)


def visible_world(rank: Rank) -> dict[str, Any]:
    types = sys.modules["accelerate.state"].DistributedType
    if rank not in Visibility.showing or Rank.world.size == 1:
        return {"num_processes": 1, "distributed_type": types.NO}
    kind = types.MULTI_CPU if Rank.world.device.type == "cpu" else types.MULTI_GPU
    return {"num_processes": Rank.world.size, "distributed_type": kind}


def patch(_module: str) -> None:
    for target in patches.ACCELERATE_ACCUMULATION.targets():
        keep_per_rank(target, dict)
    patches.ACCELERATE_NCCL_CHECK.replace(lambda: True)
    patches.ACCELERATE_HARDWARE.wrap(lambda _name, original: on_own_device(original))
    patches.ACCELERATOR_CREATION.wrap(lambda _name, original: registering(original))
    patches.ACCELERATOR_USE.wrap(lambda _name, original: checking_owner(original))
    patches.ACCELERATOR_METRICS.wrap(lambda _name, original: local_in_evaluations(original))
    patches.ACCELERATOR_UPDATE.wrap(lambda _name, original: updating_after_pass(original))
    patches.ACCELERATE_LOCAL_MAIN.replace(property(is_local_main_process))


def updating_after_pass(count_batch: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(count_batch)
    def count_or_update(accelerator: Any, *arguments: Any, **options: Any) -> None:
        rank = Rank.current
        ends_pass = rank.is_in_step and rank.ends_pass
        if ends_pass and accelerator.gradient_state.sync_with_dataloader:
            accelerator.step = 0
            accelerator.gradient_state._set_sync_gradients(True)
        else:
            count_batch(accelerator, *arguments, **options)

    return count_or_update


def is_local_main_process(_state: object) -> bool:
    """Any rank may be the only one on its machine, so each may have to download in `setup()`."""
    return Rank.current.index == 0 or not Rank.current.is_in_step


def on_own_device(construct: Callable[..., None]) -> Callable[..., None]:
    """Wraps `PartialState.__init__`. On CPUs, it looks for other ranks only if `cpu` is set."""

    @functools.wraps(construct)
    def construct_for_worker(state: Any, cpu: bool = False, **options: Any) -> None:
        if not state.initialized:
            # Otherwise Accelerate would choose the number of threads by the machine's cores.
            os.environ.setdefault("OMP_NUM_THREADS", str(torch.get_num_threads()))
            options.pop("backend", None)
            if Rank.world.device.type == "cpu" and Rank.world.size > 1:
                cpu = True
        construct(state, cpu, **options)

    return construct_for_worker


def registering(construct: Callable[..., None]) -> Callable[..., None]:
    @functools.wraps(construct)
    def construct_and_register(accelerator: Any, *arguments: Any, **options: Any) -> None:
        construct(accelerator, *arguments, **options)
        kind = accelerator.distributed_type.name
        if kind not in SUPPORTED_TYPES:
            refuse(f"Accelerate's {kind}", "remove its plugin, so that Accelerate uses DDP")
        if Rank.current.is_in_setup:
            Rank.current.library_parts.append(Accelerator(accelerator))

    return construct_and_register


def checking_owner(method: Callable[..., Any]) -> Callable[..., Any]:
    @functools.wraps(method)
    def check_and_call(accelerator: Any, *arguments: Any, **options: Any) -> Any:
        parts = Rank.current.library_parts
        is_own = any(value is accelerator for part in parts for value in part.objects())
        if Rank.current.is_trained and not is_own:
            report_foreign(accelerator)
        return method(accelerator, *arguments, **options)

    return check_and_call


def report_foreign(accelerator: Any) -> None:
    """Reports an Accelerator that the current rank's `setup()` did not create."""
    if accelerator.gradient_accumulation_steps > 1 or accelerator.scaler:
        unsaved = "GradScaler" if accelerator.scaler else "count of accumulated steps"
        raise ScriptError(
            f"{calling_line(Rank.world.script)}: this rank's setup() did not create the "
            f"Accelerator, so its {unsaved} can't be saved",
            hint=OWN_ACCELERATOR_CURE,
            code=Code.UNSAVED_STATE,
        )
    Rank.world.warn(
        Code.MACHINE_RESOURCES,
        "an Accelerator that setup() did not create keeps the models of all ranks in memory",
        OWN_ACCELERATOR_CURE,
    )


def local_in_evaluations(gather: Callable[..., Any]) -> Callable[..., Any]:
    """Wraps `gather_for_metrics`. It promises each sample once, but a collective in an evaluation
    would return a copy of this rank's samples for every rank.
    """

    @functools.wraps(gather)
    def gather_for_metrics(accelerator: Any, input_data: Any, *rest: Any, **options: Any) -> Any:
        if not isinstance(Rank.current.lockstep, EvaluationLockstep):
            return gather(accelerator, input_data, *rest, **options)
        # As in a real gather, a scalar becomes a vector.
        return tree_map_only(torch.Tensor, torch.atleast_1d, input_data)

    return gather_for_metrics
