"""Fingerprints the CPU's numerical kernels with a fixed computation. If two workers get different
results from a script, this shows whether their CPUs or the script are the cause.
"""

import torch

from convoy_worker.tensors.packing import digest


def kernel_digest() -> str:
    """Exercises ATen's own kernels, BLAS and oneDNN, since each picks its own instruction set."""
    values = torch.arange(4 * 16 * 24 * 24, dtype=torch.float32, device="cpu").sin()
    matrix = values.view(96, -1)
    filters = values[: 16 * 16 * 9].view(16, 16, 3, 3)
    return digest(
        [
            values.exp().softmax(0),
            matrix @ matrix.T,
            torch.conv2d(values.view(4, 16, 24, 24), filters),
        ]
    )
