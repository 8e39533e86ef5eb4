"""What a script is told about its position in the job."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Progress:
    """The `progress` argument of a script's functions. `step` and `epoch` count from 0."""

    step: int
    epoch: int
    ends_epoch: bool
    steps: int
    steps_per_epoch: int
    epochs: int
