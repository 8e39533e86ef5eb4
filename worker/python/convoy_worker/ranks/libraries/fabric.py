"""Supports Lightning's `Fabric` in a script of the "step" form. Each rank sees itself as a node
with one device, started by torchrun, whatever hardware the script asks for.
"""

import functools
import os
import sys
from collections.abc import Callable, Iterable
from typing import Any

import torch

from convoy_worker import patches
from convoy_worker.distributed.process_group import refuse
from convoy_worker.distributed.rank import Rank
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.job_code import calling_line
from convoy_worker.ranks.libraries.variables import RankVariable, keep_per_rank

KEPT_STRATEGIES = ("auto", "ddp", "ddp_find_unused_parameters_true")
# These differ from "ddp" only in that they start processes.
SPAWNING_STRATEGIES = ("ddp_spawn", "ddp_fork", "ddp_notebook")


class Fabric:
    """The `LibraryPart` for one of Lightning's Fabrics."""

    def __init__(self, fabric: Any) -> None:
        self.scaler = getattr(fabric.strategy.precision, "scaler", None)
        self.loggers = fabric.loggers

    def objects(self) -> list[Any]:
        # Loggers change in steps, but don't affect the training.
        return [self.scaler, *self.loggers]

    def read(self) -> dict[str, Any]:
        return {"scaler": self.scaler.state_dict()} if self.scaler else {}

    def write(self, values: dict[str, Any]) -> None:
        if self.scaler:
            self.scaler.load_state_dict(values["scaler"])


def follow_rank(module: str) -> None:
    (target,) = patches.LIGHTNING_RANK.targets(module)
    Rank.world.switch_hooks.append(lambda rank: setattr(target.owner, target.name, rank.index))


def patch(module: str) -> None:
    # "lightning.fabric" or "lightning_fabric".
    package = module.rpartition(".")[0]
    for target in patches.FABRIC_BACKWARD.targets(f"{package}.wrappers"):
        keep_per_rank(target, bool)
    patches.FABRIC_DATA_PARALLEL.replace(torch.nn.parallel.DistributedDataParallel)
    patches.FABRIC_CREATION.wrap(lambda _name, original: for_own_rank(original, package), module)


def for_own_rank(construct: Callable[..., None], package: str) -> Callable[..., None]:
    """Wraps `Fabric.__init__`."""

    @functools.wraps(construct)
    def construct_for_rank(fabric: Any, **options: Any) -> None:
        # Otherwise `launch` would choose the number of threads by the machine's cores.
        os.environ.setdefault("OMP_NUM_THREADS", str(torch.get_num_threads()))
        keep_default_dtype_per_rank()
        options |= hardware_of_rank(options, package)
        construct(fabric, **options)
        register(Fabric(fabric))

    return construct_for_rank


def hardware_of_rank(options: dict[str, Any], package: str) -> dict[str, Any]:
    return {
        "accelerator": Rank.world.device.type,
        "devices": 1,
        "num_nodes": Rank.world.size,
        "strategy": supported_strategy(options.get("strategy", "auto"), package),
        "plugins": with_own_environment(options.get("plugins"), package),
    }


@functools.cache
def keep_default_dtype_per_rank() -> None:
    """A precision such as "bf16-true" changes the default dtype during each forward pass, in which
    a rank may pause.
    """
    read = torch.get_default_dtype
    variable = RankVariable(read, torch.set_default_dtype, initial=read)
    Rank.world.switch_hooks.append(variable.switch_to)


def supported_strategy(strategy: Any, package: str) -> Any:
    strategies = sys.modules[f"{package}.strategies"]
    if isinstance(strategy, str):
        name = strategy.lower()
        if name in SPAWNING_STRATEGIES:
            return "ddp"
        if name in KEPT_STRATEGIES:
            return name
    else:
        name = type(strategy).__name__
        # DeepSpeed's strategy derives from DDP's.
        is_sharded = isinstance(strategy, strategies.DeepSpeedStrategy)
        if isinstance(strategy, strategies.DDPStrategy) and not is_sharded:
            strategy._start_method = "popen"
            strategy.accelerator = None
            strategy.parallel_devices = None
            strategy.cluster_environment = None
            return strategy
    refuse(f"Fabric's strategy {name}", 'use strategy="ddp"')


def with_own_environment(plugins: Any, package: str) -> list[Any]:
    """Replaces any cluster environment by torchrun's, which reads `RANK` at each use."""
    environments = sys.modules[f"{package}.plugins.environments"]
    if not isinstance(plugins, Iterable):
        plugins = [] if plugins is None else [plugins]
    kept = [plugin for plugin in plugins if not isinstance(plugin, environments.ClusterEnvironment)]
    return [*kept, environments.TorchElasticEnvironment()]


def register(part: Fabric) -> None:
    if Rank.current.is_in_setup:
        Rank.current.library_parts.append(part)
    elif part.scaler:
        raise ScriptError(
            f"{calling_line(Rank.world.script)}: this Fabric is created outside setup(), so its "
            "GradScaler can't be saved",
            hint="create the Fabric in setup(), and add it to the dict that it returns",
            code=Code.UNSAVED_STATE,
        )
