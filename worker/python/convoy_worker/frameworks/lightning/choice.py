"""Decides whether a Lightning script needs the "step" form, in which its real Trainer runs.
The faster "loss" form has only a stand-in, which runs no callbacks and few hooks.

Some reasons are guessed from the module's source. A needless "step" form costs only speed, and the
checks of the "loss" form refuse what the guess misses.
"""

import ast
import inspect
import math
import re
import textwrap
from collections.abc import Iterator
from typing import Any

from convoy_worker.frameworks.lightning import callbacks, hooks
from convoy_worker.frameworks.lightning.recipe import devices_per_node, node_count
from convoy_worker.frameworks.lightning.unsupported import require_step_form
from convoy_worker.frameworks.recipe import (
    Recipe,
    batch_count,
    drops_short_step,
    has_batch_norm,
    sampler_of,
)
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall
from convoy_worker.training.loss_form import uncompiled

# The arguments of the Trainer that only its own loop can follow.
LOOP_OPTIONS = (
    "fast_dev_run",
    "limit_train_batches",
    "limit_val_batches",
    "overfit_batches",
    "plugins",
    "sync_batchnorm",
)
LOSS_FORM_PRECISIONS = ("32", "32-true", "16", "16-mixed", "bf16", "bf16-mixed")
# The attributes of `self.trainer` for which the stand-in has the real Trainer's values.
STAND_IN_ATTRIBUTES = (
    "accumulate_grad_batches",
    "current_epoch",
    "datamodule",
    "estimated_stepping_batches",
    "global_step",
    "max_epochs",
    "num_devices",
    "num_nodes",
    "sanity_checking",
    "training",
    "validating",
    "world_size",
)
TRAINER_USE = re.compile(
    r"self\.(loggers?|all_gather|optimizers|lr_schedulers)"
    rf"|self\.trainer\.(?!({'|'.join(STAND_IN_ATTRIBUTES)})$)\w+"
    r"|wandb\.(run\.)?(log|log_artifact|log_model|save)"
    r"|mlflow\.(\w+\.)?log_(metrics?|image|figure|artifacts?|dict|model|state_dict|table|text)"
)
RANK_USE = re.compile(r"self\.(global|local)_rank")
# The usual ways of updating a teacher or an average.
WEIGHT_UPDATE = re.compile(r"update_momentum|.*\.(lerp_|data\.copy_|data\.mul_)")


def check_loss_form(script: Script, call: TrainerCall) -> None:
    """Raises if the script needs the "step" form."""
    if script.has_ranks:
        require_step_form("the spec sets python.ranks")
    module = uncompiled(call.arguments["model"])
    candidates = [call.arguments.get("datamodule"), call.arguments.get("train_dataloaders")]
    data_modules = [value for value in candidates if isinstance(value, hooks.data_module_types())]
    reasons = [*setting_reasons(call, module), *callback_reasons(call.trainer, module)]
    for owner in [module, *data_modules]:
        name = type(owner).__name__
        reasons += [f"{name} has {hook}()" for hook in hooks.training_hooks_not_run(owner, "loss")]
        reasons += source_reasons(owner, call)
    if reasons:
        require_step_form(reasons[0])


def check_last_step(script: Script, call: TrainerCall, loader: Any) -> None:
    """Raises if the "loss" form would have fewer steps in an epoch than the Trainer."""
    accumulation = call.trainer.accumulate_grad_batches
    size = getattr(loader.batch_sampler, "batch_size", None)
    own_devices = devices_per_node(call) * node_count(call)
    devices = Recipe(script).job_devices(size, accumulation, own_devices)
    batches = batch_count(loader) or 0
    if sampler_of(loader) is loader.batch_sampler:
        is_dropped = batches % (accumulation * devices) != 0
    elif loader.batch_sampler.drop_last:
        is_dropped = batches // devices % accumulation != 0
    else:
        is_dropped = drops_short_step(script, loader, math.ceil(batches / (accumulation * devices)))
    if is_dropped:
        require_step_form("it would drop the short last step of each epoch")
    Recipe(script).check_accumulation(loader, accumulation, devices)


def setting_reasons(call: TrainerCall, module: Any) -> Iterator[str]:
    trainer = call.trainer
    if not module.automatic_optimization:
        yield "the module uses manual optimization"
    if not module.training:
        yield "the module is in eval mode when fit() starts"
    if call.arguments.get("ckpt_path") or trainer._checkpoint_connector._user_managed:
        yield "fit() gets a ckpt_path"
    for name in LOOP_OPTIONS:
        if call.options.get(name, None) is not None:
            yield f"the Trainer has {name}"
    if trainer.check_val_every_n_epoch not in (None, 1):
        yield "the Trainer has check_val_every_n_epoch"
    if call.options.get("gradient_clip_algorithm", "norm") != "norm":
        yield "the Trainer clips gradients by value"
    if str(call.options.get("precision", "32")) not in LOSS_FORM_PRECISIONS:
        yield f"the Trainer has the precision {call.options['precision']}"
    if trainer.accumulate_grad_batches > 1 and has_batch_norm(module):
        yield "the module has BatchNorm, and the Trainer accumulates gradients"
    if len(hooks.as_list(call.arguments.get("val_dataloaders"))) > 1:
        yield "fit() gets several validation loaders"


def callback_reasons(trainer: Any, module: Any) -> Iterator[str]:
    if hooks.overrides(module, "configure_callbacks"):
        yield "the module has configure_callbacks()"
    for callback in filter(callbacks.runs_in_steps, trainer.callbacks):
        name = type(callback).__name__
        is_stopper = name == "EarlyStopping" and equals_patience(trainer, callback)
        # Convoy records the learning rate itself.
        if not is_stopper and name != "LearningRateMonitor":
            yield f"the Trainer has the callback {name}"
    ranking = callbacks.ranking_callback(trainer)
    has_validation = hooks.overrides(module, "validation_step")
    if ranking and (callbacks.is_training_metric(ranking.monitor) or not has_validation):
        yield f"the training metric {ranking.monitor} selects the best epoch"
    elif ranking and not callbacks.names_validation(ranking.monitor):
        yield f"training may log the metric {ranking.monitor}, which selects the best epoch"


def equals_patience(trainer: Any, stopper: Any) -> bool:
    """Whether `training.patience` stops exactly when this EarlyStopping would."""
    ranking = callbacks.ranking_callback(trainer)
    return (
        stopper.strict
        and (stopper.monitor, stopper.mode) == (ranking.monitor, ranking.mode)
        and len(callbacks.of_kind(trainer, "EarlyStopping")) == 1
        and not stopper.min_delta
        and stopper.stopping_threshold is None
        and stopper.divergence_threshold is None
        and (trainer.min_epochs or 0) <= 1
        and not trainer.min_steps
        and type(getattr(trainer, "val_check_interval", None)) is float
        and trainer.val_check_interval == 1.0
    )


def source_reasons(owner: Any, call: TrainerCall) -> Iterator[str]:
    has_several_devices = devices_per_node(call) * node_count(call) > 1
    for method in own_methods(owner):
        subject = f"{type(owner).__name__}.{method.name}()"
        for node in ast.walk(method):
            text = ast.unparse(node) if isinstance(node, ast.Attribute | ast.Name) else ""
            if TRAINER_USE.fullmatch(text) or (has_several_devices and RANK_USE.fullmatch(text)):
                yield f"{subject} uses {text}"
            if WEIGHT_UPDATE.fullmatch(text) and method.name != "__init__":
                yield f"{subject} changes weights"
        if method.name in ("training_step", "on_validation_epoch_end") and sets_attribute(method):
            yield f"{subject} sets attributes"
        if method.name == "training_step" and any(map(returns_none, ast.walk(method))):
            yield f"{subject} may return None"
        # The stand-in passes 0 in validation, and one index for all accumulated batches.
        lacks_index = method.name == "training_step" and call.trainer.accumulate_grad_batches > 1
        if (lacks_index or method.name == "validation_step") and reads_batch_index(method):
            yield f"{subject} uses the batch's index"


def own_methods(owner: Any) -> Iterator[ast.FunctionDef]:
    """The methods that `owner` does not inherit from Lightning, and that may run in training."""
    bases = hooks.module_types() + hooks.data_module_types()
    inherited = {kind for base in bases for kind in base.__mro__}
    for kind in type(owner).__mro__:
        members = {} if kind in inherited else vars(kind)
        for name, member in members.items():
            if not inspect.isfunction(member) or hooks.LATER_HOOK_NAME.fullmatch(name):
                continue
            try:
                node = ast.parse(textwrap.dedent(inspect.getsource(member))).body[0]
            except (OSError, SyntaxError):
                # A generated function has no source, and a lambda's may be part of a statement.
                continue
            if isinstance(node, ast.FunctionDef):
                node.name = name
                yield node


def sets_attribute(method: ast.FunctionDef) -> bool:
    attributes = [node for node in ast.walk(method) if isinstance(node, ast.Attribute)]
    assigned = [ast.unparse(node) for node in attributes if isinstance(node.ctx, ast.Store)]
    return any(name.startswith("self.") for name in assigned)


def returns_none(node: ast.AST) -> bool:
    return isinstance(node, ast.Return) and ast.unparse(node) in ("return", "return None")


def reads_batch_index(method: ast.FunctionDef) -> bool:
    """The index follows `self` and the batch."""
    index_names = [argument.arg for argument in method.args.args[2:3]]
    return any(isinstance(node, ast.Name) and node.id in index_names for node in ast.walk(method))
