"""Makes this worker compute wrong gradients, as faulty hardware might, for `convoy chaos`."""

from torch import Tensor


class Distortion:
    """The factor by which all gradients of this process are multiplied."""

    factor = 1.0


def distort_gradients(factor: float) -> None:
    Distortion.factor = factor


def distort(loss: Tensor) -> None:
    """Applies the factor to the backward pass that starts at `loss`."""
    factor = Distortion.factor
    if factor != 1.0 and loss.requires_grad:
        loss.register_hook(lambda gradient: gradient * factor)
