"""The function names and advice that error messages use for each kind of script. A script that
starts a Trainer has none of Convoy's functions, so its messages must not mention them.
"""

from typing import NamedTuple

from convoy_worker.script.takeover import TrainerCall


class Terms(NamedTuple):
    # The functions that compute a training batch and a validation batch.
    loss: str
    evaluate: str
    # The advice for code that changes the model where it must not.
    changed_model_cure: str
    # The advice for a result that depends on a value outside the saved state.
    unsaved_value_cure: str
    # The same for a script with ranks whose `setup()` Convoy supplies, and for its evaluation.
    unsaved_rank_value_cure: str
    unsaved_evaluation_cure: str
    # The advice for a collate function that augments validation batches.
    random_collate_cure: str
    # The advice for samples of different shapes, besides changing the dataset.
    padding_cure: str


# For an update that only the script itself can make, as with two optimizers.
OWN_UPDATE_CURE = "define setup() and step() instead"
VALIDATION_MEMORY_CURE = (
    "the Trainer's validation ran out of memory, so lower its batch size, or keep less of each "
    "batch's output"
)
LIGHTNING_STEP_CURE = "compute such values from self.global_step or self.current_epoch"
HUGGING_FACE_STEP_CURE = "compute such values from the Trainer's state.global_step"

PORTED = Terms(
    loss="loss()",
    evaluate="evaluate()",
    changed_model_cure="move the change to model() or after_step()",
    unsaved_value_cure=(
        "compute such values from `progress`, or update them in after_step(), and save them in a "
        "buffer or with get_extra_state() and set_extra_state()"
    ),
    unsaved_rank_value_cure=(
        "compute such values from `progress`, or save them in a buffer or with get_extra_state() "
        "and set_extra_state()"
    ),
    unsaved_evaluation_cure=(
        "set such values from `progress` in evaluate() too, or keep them in a buffer"
    ),
    random_collate_cure="define validation_collate() if collate() applies MixUp or CutMix",
    padding_cure="or pad them for each batch in collate(samples)",
)
LIGHTNING = Terms(
    loss="training_step()",
    evaluate="validation_step()",
    changed_model_cure=(
        "make the change in __init__(), or make it in training_step() and set python.ranks = true"
    ),
    unsaved_value_cure=LIGHTNING_STEP_CURE,
    unsaved_rank_value_cure=LIGHTNING_STEP_CURE,
    unsaved_evaluation_cure=LIGHTNING_STEP_CURE,
    random_collate_cure="give their DataLoader a collate_fn without MixUp or CutMix",
    padding_cure="or give the DataLoader a collate_fn that pads them",
)
HUGGING_FACE = Terms(
    loss="compute_loss()",
    evaluate="prediction_step()",
    changed_model_cure="make the change before train(), or port the script to Convoy",
    unsaved_value_cure=HUGGING_FACE_STEP_CURE,
    unsaved_rank_value_cure=HUGGING_FACE_STEP_CURE,
    unsaved_evaluation_cure=HUGGING_FACE_STEP_CURE,
    random_collate_cure="check whether data_collator masks or mixes samples",
    padding_cure="or give the Trainer a data_collator that pads them",
)


def terms_for(call: TrainerCall | None) -> Terms:
    if call is None:
        return PORTED
    return LIGHTNING if call.is_lightning else HUGGING_FACE
