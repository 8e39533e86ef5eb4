"""Rejects or warns of the features of a Hugging Face `Trainer` that edition 1 does not run."""

from typing import Any

import transformers

from convoy_worker.frameworks.hugging_face.customization import overridden_methods
from convoy_worker.frameworks.recipe import class_names
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall

# The TrainingArguments that have no effect. Setting one causes a warning.
UNUSED_ARGUMENTS = (
    "auto_find_batch_size",
    "bf16_full_eval",
    "deepspeed",
    "eval_delay",
    "eval_on_start",
    "fp16_full_eval",
    "fsdp",
    "include_for_metrics",
    "push_to_hub",
    "torch_compile",
)
# The methods of the Trainer that are never called. Overriding one causes a warning.
UNUSED_METHODS = (
    "training_step",
    "evaluate",
    "evaluation_loop",
    "save_model",
    "_maybe_log_save_evaluate",
    "_save_checkpoint",
)
# Callbacks that only send the results to a tracker.
TRACKING_CALLBACKS = ("MLflowCallback", "TensorBoardCallback", "WandbCallback")
# Callbacks that Convoy's own features replace.
REPLACED_CALLBACKS = (
    "DefaultFlowCallback",
    "EarlyStoppingCallback",
    "NotebookProgressCallback",
    "PrinterCallback",
    "ProgressCallback",
)


def check_supported(script: Script, call: TrainerCall) -> None:
    trainer = call.trainer
    if script.has_ranks:
        raise ScriptError(
            "python.ranks is not supported with a Hugging Face Trainer",
            hint='set python.ranks = false and python.form = "loss"',
            code=Code.UNSUPPORTED_FEATURE,
        )
    if call.arguments.get("resume_from_checkpoint"):
        raise ScriptError(
            f"{call.line}: Convoy can't resume from the Trainer's own checkpoint "
            f"{call.arguments['resume_from_checkpoint']}",
            hint=[
                "remove resume_from_checkpoint or choose an empty --output_dir",
                "to start from the checkpoint's weights, load the model from that folder",
            ],
            code=Code.UNSUPPORTED_FEATURE,
        )
    if isinstance(trainer.eval_dataset, dict):
        raise ScriptError(
            "the Trainer has several evaluation sets, but Convoy supports only one",
            hint="pass one of them as eval_dataset",
            code=Code.UNSUPPORTED_FEATURE,
        )
    if trainer.args.batch_eval_metrics:
        raise ScriptError(
            "batch_eval_metrics is not supported, since each worker sees only some batches",
            hint="turn it off, and compute metrics on all predictions at once",
            code=Code.UNSUPPORTED_FEATURE,
        )


def warn_of_unused(script: Script, trainer: Any) -> None:
    unused = [
        name
        for name in class_names(trainer.callback_handler.callbacks)
        if name not in REPLACED_CALLBACKS
    ]
    trackers = [name for name in unused if name in TRACKING_CALLBACKS]
    others = [name for name in unused if name not in trackers]
    script.warn_of("these callbacks are not run", others)
    script.warn_of(
        "Convoy logs to MLflow and W&B only with --track, and these callbacks are not run",
        trackers,
        code=Code.IGNORED_CODE,
    )
    script.warn_of(
        "these TrainingArguments have no effect",
        [name for name in UNUSED_ARGUMENTS if getattr(trainer.args, name, None)],
    )
    script.warn_of(
        f"these methods of {type(trainer).__name__} are not run",
        overridden_methods(trainer, UNUSED_METHODS),
    )
    if trainer.args.load_best_model_at_end:
        script.notes.append(
            "load_best_model_at_end has no effect: use `convoy fetch --best` to get the best model"
        )
    if not isinstance(trainer.model, transformers.PreTrainedModel):
        script.warn(
            Code.UNSUPPORTED_FEATURE,
            f"{type(trainer.model).__name__} is not a PreTrainedModel",
            "load the trained weights with load_state_dict(), not from_pretrained()",
        )
