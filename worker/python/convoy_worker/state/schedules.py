"""Decides when the learning-rate schedulers that a script's `optimizer()` returns are stepped."""

import numbers
from dataclasses import dataclass
from typing import Any

from torch.optim import lr_scheduler

from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.script import Script
from convoy_worker.script.stated_batch import declare_stated_batch, stated_batch, stated_epochs

# The attributes in which PyTorch's schedulers keep the length of their schedule.
LENGTH_ATTRIBUTES = ("T_max", "total_steps", "total_iters", "T_0")
# PyTorch defines these in steps.
STEP_SCHEDULERS = (lr_scheduler.OneCycleLR, lr_scheduler.CyclicLR)
PHASE_SCHEDULERS = (
    lr_scheduler.LinearLR,
    lr_scheduler.ConstantLR,
    lr_scheduler.CosineAnnealingWarmRestarts,
)
# The `LambdaLR` schedules of these modules count steps.
STEP_MODULES = ("transformers.optimization", "diffusers.optimization")
SCHEDULER_FORM = (
    '{"scheduler": scheduler, "interval": "step" or "epoch", "frequency": 1, "monitor": "loss"}'
)


@dataclass
class Schedule:
    """A scheduler, and when to step it: every `frequency` steps or epochs."""

    scheduler: Any
    interval: str = "step"
    frequency: int = 1
    # The name of the metric that is passed to the scheduler, as `ReduceLROnPlateau` needs.
    monitor: str | None = None

    def advance(self, interval: str, completed: int, metrics: dict[str, float]) -> None:
        if interval != self.interval or completed % self.frequency:
            return
        if self.monitor:
            self.scheduler.step(metrics[self.monitor])
        elif is_timm_scheduler(self.scheduler):
            if self.scheduler.t_in_epochs:
                self.scheduler.step(completed)
            else:
                self.scheduler.step_update(completed)
        else:
            self.scheduler.step()


def is_timm_scheduler(scheduler: Any) -> bool:
    """timm's schedulers take the step or epoch as an argument instead of counting it themselves."""
    return hasattr(scheduler, "step_update")


def follows_metric(scheduler: Any) -> bool:
    return isinstance(scheduler, lr_scheduler.ReduceLROnPlateau)


def parse_schedule(entry: Any, steps: int, script: Script) -> Schedule:
    """`entry` is a scheduler, or a dict like `SCHEDULER_FORM`. `steps` is the job's length."""
    options = entry if isinstance(entry, dict) else {"scheduler": entry}
    scheduler = options.get("scheduler")
    name = type(scheduler).__name__
    check_scheduler(scheduler)
    check_options(options)
    if follows_metric(scheduler):
        return plateau_schedule(options, script)
    if options.get("monitor"):
        script.warn(
            Code.IGNORED_CODE,
            f'"monitor" has no effect on {name}, because only ReduceLROnPlateau is given a metric',
            "derive the scheduler from that class, or remove the key",
        )
    if "interval" not in options:
        options = {**options, "interval": implied_interval(scheduler, steps, script)}
    return Schedule(**{**options, "monitor": None})


def implied_interval(scheduler: Any, steps: int, script: Script) -> str:
    """Refuses a scheduler that does not show whether it counts steps or epochs."""
    if hasattr(scheduler, "t_in_epochs"):
        return "epoch" if scheduler.t_in_epochs else "step"
    epochs = script.provided["epochs"]
    length = length_of(scheduler)
    if steps in (epochs, length):
        return "step"
    if length == epochs and not may_be_one_phase(scheduler):
        return "epoch"
    if is_defined_in_steps(scheduler):
        return "step"
    error = ScriptError(
        f"Convoy can't tell whether the {type(scheduler).__name__} counts steps or epochs",
        hint=[
            'if it counts epochs, return it as {"scheduler": scheduler, "interval": "epoch"}',
            'if it counts steps, return it as {"scheduler": scheduler, "interval": "step"}',
        ],
    )
    if length is not None:
        error.causes = [f"its length is {length}, and the job has {steps} steps in {epochs} epochs"]
        # `convoy new` starts with a small batch, and so with too many steps. This has it try again.
        data_shards = script.training["data_shards"]
        declare_stated_batch(script, data_shards, is_needed_early=True)
        if not (stated_batch(script, data_shards) and stated_epochs(script)):
            error.hints.append(
                "if those are not the job's numbers, set training.global_batch and training.epochs"
            )
    raise error


def length_of(scheduler: Any) -> int | None:
    """How often the scheduler expects to advance, if it says so."""
    if isinstance(scheduler, lr_scheduler.SequentialLR):
        last_length = length_of(scheduler._schedulers[-1])
        last_start = max(scheduler._milestones, default=0)
        return None if last_length is None else last_start + last_length
    lengths = (getattr(scheduler, name, None) for name in LENGTH_ATTRIBUTES)
    return next((length for length in lengths if length is not None), None)


def may_be_one_phase(scheduler: Any) -> bool:
    """The length of a warm-up or a cycle equals the number of epochs only by chance."""
    return isinstance(scheduler, PHASE_SCHEDULERS)


def is_defined_in_steps(scheduler: Any) -> bool:
    for function in getattr(scheduler, "lr_lambdas", []):
        # A `functools.partial` has its function in `func`.
        plain = getattr(function, "func", function)
        if getattr(plain, "__module__", None) in STEP_MODULES:
            return True
    return isinstance(scheduler, STEP_SCHEDULERS)


def check_scheduler(scheduler: Any) -> None:
    if not (hasattr(scheduler, "step") and hasattr(scheduler, "load_state_dict")):
        raise ScriptError(
            "the scheduler needs step(), state_dict() and load_state_dict()",
            hint=f"return it directly or as {SCHEDULER_FORM}",
        )
    if type(scheduler).__name__ == "PlateauLRScheduler" and not follows_metric(scheduler):
        raise ScriptError(
            "timm's PlateauLRScheduler does not save its whole state",
            hint="use torch.optim.lr_scheduler.ReduceLROnPlateau",
            code=Code.UNSAVED_STATE,
        )


def check_options(options: dict[str, Any]) -> None:
    for key in options:
        if key not in Schedule.__annotations__:
            raise ScriptError(
                f"the scheduler has the unknown key {key!r}", hint=f"return {SCHEDULER_FORM}"
            )
    interval = options.get("interval", "step")
    if interval not in ("step", "epoch"):
        raise ScriptError(
            f'the "interval" of the scheduler must be "step" or "epoch", not {interval!r}'
        )
    frequency = options.get("frequency", 1)
    if not isinstance(frequency, numbers.Real) or frequency <= 0:
        raise ScriptError(f'the "frequency" of the scheduler must be 1 or more, not {frequency!r}')


def plateau_schedule(options: dict[str, Any], script: Script) -> Schedule:
    """`ReduceLROnPlateau` needs a validation metric, so it can step only at the end of an epoch."""
    scheduler = options["scheduler"]
    monitor = options.get("monitor") or "loss"
    if scheduler.mode == "max" and monitor == "loss":
        raise ScriptError(
            'ReduceLROnPlateau has mode "max", but would monitor the loss',
            hint='return {"scheduler": scheduler, "monitor": NAME_OF_A_METRIC}',
        )
    frequency = options.get("frequency", 1)
    if options.get("interval") != "step":
        return Schedule(scheduler, "epoch", frequency, monitor)
    steps_per_epoch = script.provided["steps_per_epoch"]
    epochs = max(round(frequency / steps_per_epoch), 1)
    if frequency % steps_per_epoch:
        script.refuse_unless_accepted(
            "plateau_interval",
            "ReduceLROnPlateau steps only after an evaluation, so it advances every "
            f"{epochs * steps_per_epoch} steps instead of every {frequency}",
            f"or set training.steps, and training.evaluate_every_steps = {frequency}",
        )
    return Schedule(scheduler, "epoch", epochs, monitor)
