"""The settings of a Trainer that change its training, and that Convoy can't run. A spec must
accept them by name.
"""

from typing import Any

from convoy_worker.data.pipelines.stream import Stream
from convoy_worker.frameworks.lightning.callbacks import FINDERS, is_kind, of_kind
from convoy_worker.frameworks.lightning.options import devices_per_node, node_count
from convoy_worker.frameworks.recipe import sampler_of
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall

# Convoy's own data parallelism computes the same as these.
PLAIN_STRATEGIES = ("auto", "single_device", "DDPStrategy", "SingleDeviceStrategy")


def refuse_unsupported_settings(script: Script, call: TrainerCall) -> None:
    refuse = script.refuse_unless_accepted
    strategy = strategy_name(call.options.get("strategy", "auto"))
    if strategy not in PLAIN_STRATEGIES and not strategy.startswith("ddp"):
        refuse(
            "strategy",
            f"the strategy {strategy} is replaced by plain data parallelism, in which each worker "
            "holds the whole model and optimizer",
        )
    if call.trainer.reload_dataloaders_every_n_epochs:
        refuse(
            "reload_dataloaders_every_n_epochs",
            "reload_dataloaders_every_n_epochs has no effect, so all epochs use the first loaders",
            "to vary the samples by epoch, give the dataset a set_epoch(epoch) method",
        )
    if any(timer.time_remaining() is not None for timer in of_kind(call.trainer, "Timer")):
        subject = "max_time" if "max_time" in call.options else "the Timer's duration"
        refuse(
            "max_time",
            f"{subject} does not end the job, which trains for all its epochs or steps",
            "limit the training with max_epochs or max_steps instead",
        )
    if getattr(call.trainer, "_val_check_time_interval", None) is not None:
        refuse(
            "val_check_interval",
            "val_check_interval is a duration, but the job validates once per epoch",
            "give it as a number of batches",
        )
    for finder in FINDERS:
        if any(is_kind(callback, finder) for callback in call.trainer.callbacks):
            refuse(
                finder,
                f"{finder} does not run, so training keeps the script's initial value",
                "run it once without Convoy, and put its result into the script",
            )


def refuse_undivided_loader(script: Script, call: TrainerCall, loader: Any) -> None:
    devices = devices_per_node(call) * node_count(call)
    if devices == 1 or call.options.get("use_distributed_sampler", True):
        return
    if isinstance(loader.dataset, Stream):
        # Its epochs already count what each device reads.
        return
    sampler = sampler_of(loader)
    # A sampler of the script may divide the samples itself.
    if type(sampler).__module__.startswith("torch.") and not hasattr(sampler, "num_replicas"):
        script.refuse_unless_accepted(
            "use_distributed_sampler",
            f"with use_distributed_sampler=False, each of the {devices} devices would read the "
            "whole training loader. The job divides it, so its epochs have fewer steps",
            "remove that argument, and raise max_epochs instead",
        )


def strategy_name(strategy: Any) -> str:
    if isinstance(strategy, str):
        return strategy.lower()
    name = type(strategy).__name__
    has_hook = getattr(strategy, "_ddp_comm_hook", None) is not None
    return f"{name} with a communication hook" if has_hook else name
