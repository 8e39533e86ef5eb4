"""Makes the call of `fit()` for a script that has only a LightningModule and its data.

The script's globals supply these, and `python.parameters` their arguments. The Trainer has
Lightning's defaults, and the spec sets its batches and its length.
"""

import ast
import inspect
from collections.abc import Callable
from typing import Any

from torch.utils import data

from convoy_worker.data.pipelines.reading import is_streamed
from convoy_worker.frameworks.lightning import callbacks, hooks, loaders
from convoy_worker.process.errors import ScriptError
from convoy_worker.process.needed_keys import need
from convoy_worker.script.contract import CONTRACT, is_function
from convoy_worker.script.hardware import outside_slurm
from convoy_worker.script.script import Script
from convoy_worker.script.seeding import save_global_generators
from convoy_worker.script.takeover import TrainerCall, has_trainer_call
from convoy_worker.training.loss_form import uncompiled

# The functions of a ported script whose work only a hook can do here.
REPLACED_FUNCTIONS = {"optimizer": "configure_optimizers", "after_step": "on_train_batch_end"}
# The arguments of a Trainer for its length and hardware, which the spec sets, and for its output.
HARMLESS_ARGUMENTS = (
    "accelerator",
    "benchmark",
    "default_root_dir",
    "deterministic",
    "devices",
    "enable_checkpointing",
    "enable_model_summary",
    "enable_progress_bar",
    "log_every_n_steps",
    "logger",
    "max_epochs",
    "max_steps",
    "num_nodes",
    "num_sanity_val_steps",
    "profiler",
)


def default_call(script: Script) -> TrainerCall:
    arguments = {} if has_outside_data(script) else find_data(script)
    module = build(script, "model", hooks.module_types())
    if not isinstance(uncompiled(module), hooks.module_types()):
        raise ScriptError(
            "the script has no loss",
            hint="define loss(model, batch, progress), or a model() that returns a LightningModule",
        )
    if has_outside_data(script):
        # This only stands for the batches, and is never read.
        samples = range(script.training["global_batch"])
        arguments["train_dataloaders"] = as_loader(script, samples, None, shuffles=True)
    report_unused_parts(script)
    refuse_own_trainer(script)
    check_batch_parameter(script)
    # With ranks in the spec, each data shard is a device.
    options = {"devices": script.training["data_shards"]} if script.has_ranks else {}
    has_own_evaluation = has_outside_data(script) or "evaluate" in script.functions
    with outside_slurm():
        trainer = hooks.lightning_package(uncompiled(module)).Trainer(
            accelerator=script.provided["device"].type,
            devices=1,
            max_epochs=script.training["epochs"],
            limit_val_batches=0 if has_own_evaluation else None,
            num_sanity_val_steps=0,
            logger=False,
            enable_checkpointing=False,
            enable_model_summary=False,
            enable_progress_bar=False,
        )
    return TrainerCall(
        is_lightning=True,
        trainer=trainer,
        arguments=arguments | {"model": module},
        options=options,
        line=script.path.name,
        restore_generators=save_global_generators(),
        follows_tuner=False,
    )


def has_outside_data(script: Script) -> bool:
    """Whether the samples come from the spec's [data], and not through a loader of the script."""
    return script.has_data or "decode" in script.functions


def shard_size(script: Script) -> int:
    return int(script.training["global_batch"] // script.training["data_shards"])


def build(script: Script, function: str, bases: tuple[type, ...]) -> Any:
    """Calls the script's `function`, or else builds its only subclass of `bases`, if any."""
    members = vars(script.module)
    if is_function(members.get(function)):
        return script.bind(members[function])()
    classes = [value for value in members.values() if isinstance(value, type)]
    subclasses = {kind for kind in classes if issubclass(kind, bases) and kind not in bases}
    # Ignore a class that is only the base of another one.
    inherited = {ancestor for kind in subclasses for ancestor in kind.__mro__[1:]}
    candidates = sorted(subclasses - inherited, key=lambda kind: kind.__name__)
    if len(candidates) > 1:
        names = [kind.__name__ for kind in candidates]
        raise ScriptError(
            f"the script has several {bases[0].__name__}s ({', '.join(names)})",
            hint=f"choose one with `def {function}(): return {names[0]}(...)`",
        )
    if not candidates:
        return None
    name = candidates[0].__name__
    script.refuse_all(
        "trainer",
        f"with no {function}() defined, {name} is built from its defaults and python.parameters, "
        "so these calls are ignored",
        [ast.unparse(call) for call in calls_of(script, name) if call.args or call.keywords],
        f"make that call in `def {function}():`, and return its result",
    )
    return script.bind(candidates[0])()


def calls_of(script: Script, name: str) -> list[ast.Call]:
    """The calls `name(...)` and `name.method(...)` in the script's source, with any prefix."""
    nodes = ast.walk(ast.parse(inspect.getsource(script.module)))
    calls = [node for node in nodes if isinstance(node, ast.Call)]
    return [call for call in calls if name in ast.unparse(call.func).split(".")[-2:]]


def find_data(script: Script) -> dict[str, Any]:
    """The arguments of `fit()` for data that the module does not load itself."""
    training = build(script, "dataset", hooks.data_module_types())
    validation = build(script, "validation_dataset", ())
    collate = own_function(script, "collate")
    if isinstance(training, data.DataLoader):
        collate = training.collate_fn
    validation_collate = own_function(script, "validation_collate") or collate
    validation = as_loader(script, validation, validation_collate, shuffles=False)
    if not isinstance(training, hooks.data_module_types()):
        training = as_loader(script, training, collate, shuffles=True)
        return {"train_dataloaders": training, "val_dataloaders": validation}
    if validation is not None:
        raise ScriptError(
            f"the script has both validation_dataset() and the {type(training).__name__}",
            hint="return that data from its val_dataloader()",
        )
    return {"datamodule": training}


def own_function(script: Script, name: str) -> Callable[..., Any] | None:
    function = script.functions.get(name)
    return script.bind(function, CONTRACT[name]) if function else None


def as_loader(script: Script, given: Any, collate: Any, shuffles: bool) -> Any:
    if given is None or isinstance(given, data.DataLoader) or is_streamed(given):
        return given
    size = shard_size(script)
    return loaders.DefaultLoader(given, size, shuffle=shuffles, collate_fn=collate)


def report_unused_parts(script: Script) -> None:
    for function, hook in REPLACED_FUNCTIONS.items():
        if function in script.functions:
            script.refuse_unless_accepted(
                "unused_functions",
                f"Convoy does not call {function}() for a LightningModule",
                f"move its code to the module's {hook}()",
            )
    if has_trainer_call(script.sources()):
        script.notes.append(
            "the module gets a default Trainer. To follow the script's own call of fit(), with its "
            "arguments and callbacks, set python.main = true"
        )


def refuse_own_trainer(script: Script) -> None:
    """The import has not run the script's own Trainer, so only the source shows its arguments."""
    ignored = [ast.unparse(call) for call in calls_of(script, "LightningCLI")]
    for call in calls_of(script, "Trainer"):
        ignored += [ast.unparse(key) for key in call.keywords if key.arg not in HARMLESS_ARGUMENTS]
    script.refuse_all(
        "trainer",
        "the script's own Trainer does not run, so these have no effect",
        ignored,
        "to follow the script's own call of fit(), set python.main = true",
    )


def remove_unusable_callbacks(script: Script, trainer: Any) -> None:
    """Only a job with `python.main` can stop early and write the Trainer's checkpoints."""
    unusable = callbacks.of_kind(trainer, "EarlyStopping", "Checkpoint")
    script.refuse_all(
        "trainer",
        "these callbacks of configure_callbacks() have no effect",
        [type(callback).__name__ for callback in unusable],
        "use training.patience and [checkpoints], or call fit() and set python.main = true",
    )
    trainer.callbacks = [callback for callback in trainer.callbacks if callback not in unusable]


def check_batch_parameter(script: Script) -> None:
    """This is a common parameter of a script's DataLoaders."""
    size = script.parameters.get("batch_size")
    if type(size) is not int:
        return
    whole_batch = size * script.training["data_shards"]
    need("training.global_batch", whole_batch)
    if script.training["global_batch"] not in (size, whole_batch):
        script.refuse_unless_accepted(
            "training.global_batch",
            "python.parameters.batch_size does not change how Convoy loads training batches",
            f"set training.global_batch = {whole_batch}",
        )
