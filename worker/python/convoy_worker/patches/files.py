"""The patches with which `script.hook_files` leads the script's file accesses to an overlay."""

from convoy_worker.patches import Patch
from convoy_worker.process import versions

REASON = "Keeps what a Trainer's hooks write during a check away from the user's files."
SYSTEM_CALLS = (
    *("access", "chmod", "getxattr", "link", "listdir", "listxattr", "lstat", "mkdir", "open"),
    *("readlink", "remove", "rename", "replace", "rmdir", "scandir", "setxattr", "stat"),
    *("symlink", "truncate", "unlink", "utime"),
)

OPEN = Patch(versions.PYTHON, REASON, ("builtins", "io"), ("open",))
# This module keeps its own reference to `open`.
TAR_OPEN = Patch(versions.PYTHON, REASON, ("tarfile",), ("bltn_open",))
SYSTEM = Patch(versions.PYTHON, REASON, ("os",), SYSTEM_CALLS)
# Python 3.10 has its own references to those functions here.
PATH_ACCESSOR = Patch(
    versions.PYTHON,
    REASON,
    ("pathlib",),
    tuple(f"_normal_accessor.{name}" for name in SYSTEM_CALLS),
    is_optional=True,
)
# These open their files in C++ or Rust.
TORCH_WRITER = Patch(versions.TORCH, REASON, ("torch.serialization",), ("_open_zipfile_writer",))
SAFETENSORS = Patch(
    versions.TRANSFORMERS,
    REASON,
    ("safetensors.torch", "transformers.modeling_utils"),
    ("safe_open", "serialize_file"),
    is_optional=True,
)
TOKENIZER = Patch(
    versions.TRANSFORMERS,
    REASON,
    ("transformers.tokenization_utils_base",),
    ("PreTrainedTokenizerBase.save_pretrained",),
)
