"""What a script is told about its position in the job."""

from dataclasses import dataclass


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
