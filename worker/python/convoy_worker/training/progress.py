"""What a script is told about its position in the job."""

from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True)
class Progress:
    """The `progress` argument of a script's functions. `step` and `epoch` count from 0, and `steps`
    and `epochs` are the job's totals. With `training.steps`, an epoch is the interval between two
    evaluations, and not a pass over the data.
    """

    step: int
    epoch: int
    # Whether this is the last step of its epoch.
    ends_epoch: bool
    steps: int
    steps_per_epoch: int
    epochs: int


def steps_of_trainer_epoch(training: dict[str, Any], samples: int) -> int:
    """For a spec that trains by steps, perhaps with another batch than its Trainer's."""
    steps = samples / training["global_batch"]
    # A fork with other batches has rounded this, and the two should still end together.
    interval: int = training.get("evaluate_every_steps", 0)
    return max(interval if abs(interval - steps) < 1 else round(steps), 1)
