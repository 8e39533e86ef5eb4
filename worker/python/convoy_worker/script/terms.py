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
    # The advice for a collate function that augments validation batches.
    random_collate_cure: str
    # The advice for an update that only the script itself can make, as with two optimizers.
    own_update_cure: str


PORTED = Terms(
    loss="loss()",
    evaluate="evaluate()",
    changed_model_cure="move the change to model() or after_step()",
    unsaved_value_cure=(
        "Compute such values from `progress`. Or update them in after_step(), and save them in a "
        "buffer or with get_extra_state() and set_extra_state()."
    ),
    random_collate_cure="define validation_collate() if collate() applies MixUp or CutMix",
    own_update_cure="define setup() and step() instead",
)
LIGHTNING = Terms(
    loss="training_step()",
    evaluate="validation_step()",
    changed_model_cure=(
        "make the change in __init__(), or make it in training_step() and set python.ranks = true"
    ),
    unsaved_value_cure="Compute such values from self.global_step or self.current_epoch.",
    random_collate_cure="give their DataLoader a collate_fn without MixUp or CutMix",
    own_update_cure="set self.automatic_optimization = False, and step in training_step()",
)
HUGGING_FACE = Terms(
    loss="compute_loss()",
    evaluate="prediction_step()",
    changed_model_cure="make the change before train(), or port the script to Convoy",
    unsaved_value_cure="Compute such values from the Trainer's state.global_step.",
    random_collate_cure="check whether data_collator masks or mixes samples",
    own_update_cure="choose another optimizer",
)


def terms_for(call: TrainerCall | None) -> Terms:
    if call is None:
        return PORTED
    return LIGHTNING if call.is_lightning else HUGGING_FACE
