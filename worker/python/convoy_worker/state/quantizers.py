"""Supports quantized modules, whose forward pass may change the layout of their own tensors.

In PyTorch's quantization-aware training, a per-channel *observer* records the range of each
channel, and a *fake quantizer* holds each channel's scale and zero point. Both learn the number of
channels only in their first forward pass, and then resize their buffers.
"""

import math
from collections.abc import Container
from typing import Any

import torch
from torch import nn

# Maps each buffer that may be resized to another buffer of its module, by which that module is
# recognised. This works on the names of a stored state, and for torchao's copies of these classes.
SIBLINGS = {
    "min_val": "eps",
    "max_val": "eps",
    "scale": "observer_enabled",
    "zero_point": "observer_enabled",
}
# The class of `get_default_qat_qconfig`. It is not imported, since its package is deprecated.
FUSED_QUANTIZER = "FusedMovingAvgObsFakeQuantize"
# An attribute of bitsandbytes' 4-bit layers, which is true on CPUs with AVX-512 BF16.
REPACKS_WEIGHTS = "support_avx512bf16_for_cpu"


def is_quantizer_statistic(name: str, names: Container[str]) -> bool:
    """Whether `name`, one of the `names` of a module's or a model's tensors, holds the range of an
    observer, or the scale or zero point of a fake quantizer.
    """
    path, dot, key = name.rpartition(".")
    return key in SIBLINGS and path + dot + SIBLINGS[key] in names


def prepare_quantized_modules(model: nn.Module) -> None:
    """Call this once, after the script has built the model."""
    size_weight_quantizers(model)
    for module in model.modules():
        # An evaluation would repack the weights for a faster kernel. That quantizes their constants
        # again, so only the workers that have evaluated would have the new values.
        if vars(module).get(REPACKS_WEIGHTS):
            vars(module)[REPACKS_WEIGHTS] = False


@torch.no_grad()
def size_weight_quantizers(model: nn.Module) -> None:
    """Gives the fused per-channel quantizers of `prepare_qat` their final sizes, with the ranges
    that their kernel would start from, so results don't change.

    Without ranks, all buffers need a fixed size. And while quantization is disabled, the kernel
    would leave the new scales uninitialised, so that workers would differ.
    """
    layers: list[tuple[Any, Any]] = []
    for module in model.modules():
        quantizer: Any = getattr(module, "weight_fake_quant", None)
        if type(quantizer).__name__ == FUSED_QUANTIZER and quantizer.is_per_channel:
            layers.append((module, quantizer))
    # If the script has already run a forward pass, the remaining quantizers may be unused, and
    # checkpoints of earlier versions hold them at their initial size.
    if any(quantizer.activation_post_process.min_val.numel() for _, quantizer in layers):
        return
    for layer, quantizer in layers:
        channels = layer.weight.shape[quantizer.ch_axis]
        observer = quantizer.activation_post_process
        observer.min_val.resize_(channels).fill_(math.inf)
        observer.max_val.resize_(channels).fill_(-math.inf)
        quantizer.scale.resize_(channels).fill_(1)
        quantizer.zero_point.resize_(channels).fill_(0)
