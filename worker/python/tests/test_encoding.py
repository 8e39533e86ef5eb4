"""Nested values come back from their encoding as they were."""

from enum import Enum

import pytest
import torch
from convoy_worker.process.errors import StateMismatch
from convoy_worker.state.encoding import Decoder, Encoder


class Phase(Enum):
    TRAIN = 1
    TEST = 2


def restore(saved, own):
    return Decoder(Encoder(saved).tensors, torch.device("cpu"), Encoder(own).objects).value


@pytest.mark.parametrize("keys", [list(Phase), [(phase, "loss") for phase in Phase], [min, max]])
def test_keys_that_are_objects_stay_apart(keys):
    saved = dict(zip(keys, [10, 3], strict=True))
    assert restore(saved, dict.fromkeys(keys, 0)) == saved


def test_key_that_the_receiver_lacks_is_refused():
    with pytest.raises(StateMismatch):
        restore({Phase.TRAIN: 10, Phase.TEST: 3}, {Phase.TRAIN: 0})
