"""The patches of `convoy verify-port`. They never apply in a job."""

from convoy_worker.patches import Patch
from convoy_worker.process import versions

MODULE_CALL = Patch(
    versions.TORCH,
    "Gives a model the same random numbers in both programs, and skips it in the dry run. "
    "Forward hooks can't skip a call.",
    ("torch.nn",),
    ("Module.__call__",),
)
MIXED_PRECISION = Patch(
    versions.TORCH,
    "Records mixed precision and turns it off, since its rounding would hide small differences.",
    ("torch.amp",),
    ("autocast.__init__", "GradScaler.__init__"),
)
CLIPPING = Patch(
    versions.TORCH,
    "Records the limit, which the first steps may not reach.",
    ("torch.nn.utils", "torch.nn.utils.clip_grad"),
    ("clip_grad_norm_", "clip_grad_value_"),
)
LOADER = Patch(
    versions.TORCH,
    "Loads the original's samples in its own process, with seeds that the port can repeat.",
    ("torch.utils.data",),
    ("DataLoader.__iter__",),
)
SAVE = Patch(
    versions.TORCH,
    "Keeps the original's checkpoints empty, since it may pass through hundreds of epochs.",
    ("torch",),
    ("save",),
)
