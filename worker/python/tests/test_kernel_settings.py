"""`training.precision` overrides whatever a script has set. The flags need no GPU."""

import pytest
import torch
from convoy_worker.tensors.kernel_settings import KernelSettings
from support.projects import SPEC

HAS_NEW_FLAGS = hasattr(torch.backends, "fp32_precision")


def turn_on_tf32():
    """Uses every flag that the installed version has. transformers 5 sets the most general one."""
    torch.set_float32_matmul_precision("high")
    torch.backends.cudnn.allow_tf32 = True
    if HAS_NEW_FLAGS:
        torch.backends.fp32_precision = "tf32"
        torch.backends.cudnn.fp32_precision = "tf32"


def uses_tf32():
    """The answers for convolutions, RNNs and matrix products."""
    cudnn = torch.backends.cudnn
    matmul = torch.backends.cuda.matmul
    if HAS_NEW_FLAGS:
        return [flags.fp32_precision == "tf32" for flags in (cudnn.conv, cudnn.rnn, matmul)]
    return [cudnn.allow_tf32, cudnn.allow_tf32, matmul.allow_tf32]


@pytest.mark.parametrize(
    ("precision", "expected"), [("f32", False), ("bf16", False), ("tf32", True), ("pytorch", True)]
)
def test_precision_decides_about_tf32_on_a_gpu(precision, expected):
    turn_on_tf32()
    KernelSettings(SPEC["training"] | {"precision": precision}, torch.device("cuda")).apply()
    assert uses_tf32() == [expected] * 3
    # Libraries still read the old flag, which torch refuses if it contradicts the new ones.
    assert torch.backends.cudnn.allow_tf32 == expected
