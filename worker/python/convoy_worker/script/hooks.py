"""*Hooks* are callbacks of a `Script` that an adapter or a runner may replace. Through them, the
two call each other without knowing each other's type.

A rank's *state* is the dict of its model, its optimizer and the like that `setup()` returns.
"""

from collections.abc import Callable
from pathlib import Path
from typing import Any

State = dict[str, Any]

# The key under which a validation's metrics also hold its number of samples.
COUNTED_SAMPLES = "convoy:samples"


class Hooks:
    def __init__(self, form: str) -> None:
        # Takes a rank's state, and returns the first argument of `evaluate`.
        self.select_evaluated: Callable[[State], Any] = (
            (lambda state: state) if form == "step" else (lambda state: state["model"])
        )
        # Set by an adapter. Writes the files that are needed besides the weights to use the model.
        self.save_model_files: Callable[[Path], None] | None = None
        # With `python.decode`, replaces the script's `decode` and `validation_decode`. Takes a raw
        # sample, the index of its source, and whether it is for training.
        self.decode_sample: Callable[[dict[str, Any], int, bool], Any] | None = None
        # The script's objects that `decode_sample` uses, by name. Their generators are seeded.
        self.decode_roots: dict[str, Any] = {}

        # The remaining hooks are for an adapter whose `step` runs the Trainer's own loop.

        # Set if that loop validates, in which case Convoy loads no validation batches. Returns the
        # metrics that the latest step has left in the saved state of rank 0, or None if that step
        # did not validate.
        self.step_metrics: Callable[[State], dict[str, float] | None] | None = None
        # Runs a short validation, from which Convoy learns the names of the metrics at the start.
        # The rank is alone, and is discarded afterwards.
        self.sample_metrics: Callable[[State], dict[str, float]] = lambda _state: {}
        # The number of samples of a whole validation. With 0, `step_metrics` is not called.
        self.step_validation_samples = 0
        # Whether some of that data has no length. `step_validation_samples` is then a lower bound,
        # and `step_metrics` has the count under `COUNTED_SAMPLES`.
        self.has_uncounted_validation = False
        # Set for a script with ranks. An adapter calls this before each validation batch. It counts
        # as progress, and the rest of the step counts as evaluation time.
        self.note_validation_batch: Callable[[], None] = lambda: None
        # Set for a script with ranks. Takes a name, and an image as `report()` may return it. Those
        # of rank 0 become the job's images once their step is committed.
        self.log_image: Callable[[str, Any], None] = lambda _name, _image: None
        # Takes a new rank's state and a `LossFormState` or `ImitatedRanks`, and loads the latter
        # into the former. The rank is alone, and what it writes is discarded.
        self.load_loss_form: Callable[[State, Any], None] | None = None
        # Asked for each rank right after its step. If any says so, the job ends with that step.
        self.wants_to_stop: Callable[[State], bool] = lambda _state: False
