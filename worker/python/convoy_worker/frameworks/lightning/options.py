"""Reads what a script has asked its Trainer for."""

from collections.abc import MutableSequence

from convoy_worker.script.takeover import TrainerCall

# Maps the Trainer's `precision` to `training.precision`.
PRECISIONS = {"16": "f16", "16-mixed": "f16", "bf16": "bf16", "bf16-mixed": "bf16"}


def precision_of(call: TrainerCall) -> str | None:
    """The value of `training.precision` that means the same, if there is one."""
    return PRECISIONS.get(str(call.options.get("precision")))


def devices_per_node(call: TrainerCall) -> int:
    """The number of devices that the script passes to the Trainer, or 1 if it gives no number."""
    devices = call.options.get("devices", 1)
    if isinstance(devices, str) and "," in devices:
        devices = devices.strip(", ").split(",")
    # Hydra has a type of its own for lists.
    if isinstance(devices, MutableSequence | tuple):
        return len(devices)
    return int(devices) if str(devices).isdigit() else 1


def node_count(call: TrainerCall) -> int:
    return int(call.options.get("num_nodes", 1))
