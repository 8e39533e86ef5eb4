"""The patches of a Hugging Face `Trainer` in a worker. They apply only to a rank's own copy of the
Trainer, and not to its class, so that a subclass can't bypass them.

The adapter also uses these private names, for which the library has no public ones:

- `_inner_training_loop`: `train()` up to its first step creates the optimizer and the state.
- `_maybe_log_save_evaluate`, `_evaluate`, `_clip_grad_norm`, `_get_grad_norm`, `_get_learning_rate`
  and `_track_num_input_tokens` are the parts of the Trainer's step, which a script may override.
- `_tr_loss`, `_total_loss_scalar`, `_globalstep_last_logged` and `_initial_global_step` are the
  sums and the counts from which the Trainer computes the losses that it logs.
- `_n_gpu`, `_train_batch_size` and Accelerate's `_mixed_precision` are fixed when the script
  creates its Trainer, before Convoy can choose the device and the precision.
- `_memory_tracker` and `_eval_dataloaders` hold what differs between processes.
"""

from typing import Any

from convoy_worker.patches import HUGGING_FACE_TRAINER, Patch
from convoy_worker.process import versions

LOG = Patch(
    versions.TRANSFORMERS,
    "Clears the logged timings, which differ between workers.",
    HUGGING_FACE_TRAINER,
    ("Trainer.log",),
)
EVALUATION = Patch(
    versions.TRANSFORMERS,
    "Keeps the metrics of the loop's own evaluations.",
    HUGGING_FACE_TRAINER,
    ("Trainer._evaluate",),
)
EVALUATION_LOOP = Patch(
    versions.TRANSFORMERS,
    "Divides the batches among the ranks, without repeating samples as the Trainer would.",
    HUGGING_FACE_TRAINER,
    ("Trainer.evaluation_loop",),
)
CHECKPOINT = Patch(
    versions.TRANSFORMERS,
    "Writes nothing, since Convoy saves the checkpoints.",
    HUGGING_FACE_TRAINER,
    ("Trainer._save_checkpoint",),
)
MODEL_SAVING = Patch(
    versions.TRANSFORMERS,
    "Writes nothing in the evaluation from which a worker learns the names of the metrics.",
    HUGGING_FACE_TRAINER,
    ("Trainer.save_model",),
)
EVENTS = Patch(
    versions.TRANSFORMERS,
    "Collects the logged values, reports progress, and redirects the files of `on_save`.",
    ("transformers.trainer_callback",),
    ("CallbackHandler.call_event",),
)


def replace_in(instance: Any, patch: Patch, replacement: Any) -> Any:
    """Returns the original method."""
    (target,) = patch.targets()
    original = getattr(instance, target.name)
    setattr(instance, target.name, replacement)
    return original
