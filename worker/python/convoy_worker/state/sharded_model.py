"""Refuses models whose parameters are divided among the ranks."""

from torch import nn

from convoy_worker.process.errors import Code, ScriptError


def refuse_sharded_parameters(path: str, module: nn.Module) -> None:
    for name, parameter in module.named_parameters(prefix=path):
        # Importing the class would slow down the start of every worker.
        if type(parameter).__name__ == "DTensor" or hasattr(parameter, "_is_flat_param"):
            raise ScriptError(
                f"the parameter {name} is sharded, as by FSDP or tensor parallelism. Each worker "
                "must hold the whole model, so that the job can survive the loss of one",
                hint="use DistributedDataParallel, or run the script with `convoy torchrun`",
                code=Code.UNSUPPORTED_FEATURE,
            )
