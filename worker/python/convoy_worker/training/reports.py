"""Saves the images that a script's `report()` returns, and the configuration of a Hugging Face
model, in the job's output folder. See `common/src/output_files.rs` for that folder's layout.
"""

import contextlib
import os
from collections.abc import Iterator, Mapping
from pathlib import Path
from typing import Any
from urllib.parse import quote

from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.warning_log import Warn
from convoy_worker.script.script import Script
from convoy_worker.training.images import ImageTooLarge, encode

# The variable must match `OUTPUT_VARIABLE` in `worker/session/src/lib.rs`.
OUTPUT_FOLDER = Path(os.environ.get("CONVOY_OUTPUT_DIR", "."))
MAX_IMAGES = 16
MAX_NAME_BYTES = 64


def save_images(returned: Any, steps: int, warn: Warn) -> None:
    """Saves what `report()` has `returned` after `steps` steps. An image that exceeds a limit or
    can't be written causes only a warning.
    """
    if not isinstance(returned, Mapping | None):
        raise ScriptError(
            'report() must return a dict of images, such as {"samples": tensor}, or None, not '
            f"{type(returned).__name__}"
        )
    images = list((returned or {}).items())
    if len(images) > MAX_IMAGES:
        warn(
            Code.SCRIPT_CONTRACT,
            f"report() returns more than {MAX_IMAGES} images, and only the first are saved",
            "stack related images into one batch under a single name",
        )
    for name, image in images[:MAX_IMAGES]:
        if not (
            isinstance(name, str)
            and name.isprintable()
            and 0 < len(name.encode()) <= MAX_NAME_BYTES
        ):
            raise ScriptError(
                f"report() returns an image named {name!r:.100}, but a name must be a string of 1 "
                f"to {MAX_NAME_BYTES} printable bytes"
            )
        try:
            write_whole(image_path(name, steps), encode(name, image))
        except ImageTooLarge as error:
            warn(
                Code.SCRIPT_CONTRACT,
                f"an image from report() is not saved, since {error}",
                "scale it down",
            )
        except OSError as error:
            warn(
                Code.FILE_ACCESS,
                f"an image from report() could not be saved in {OUTPUT_FOLDER}: {error.strerror}",
            )


def save_model_files(script: Script) -> None:
    """Saves the files that are needed besides the weights to load a Hugging Face model. The worker
    that owns data shard 0 calls this in each evaluation. Every such worker saves them once, since
    earlier copies may be on a lost node.
    """
    # Only the Hugging Face adapter sets this callback.
    if script.save_model_files:
        try:
            script.save_model_files(OUTPUT_FOLDER)
            # Clear the callback, so that later reports skip this. After an error, they try again.
            script.save_model_files = None
        except OSError as error:
            script.warn(
                Code.FILE_ACCESS,
                f"the model's configuration could not be saved in {OUTPUT_FOLDER}: "
                f"{error.strerror}",
            )


def image_path(name: str, steps: int) -> Path:
    encoded = quote(name, safe="")
    # `quote` keeps dots, but a leading one would hide the file.
    visible = f"%2E{encoded[1:]}" if encoded.startswith(".") else encoded
    return OUTPUT_FOLDER / "images" / f"step-{steps:08}" / f"{visible}.png"


def write_whole(path: Path, content: bytes) -> None:
    with replacing_file(path) as temporary:
        temporary.write_bytes(content)


@contextlib.contextmanager
def replacing_file(path: Path) -> Iterator[Path]:
    """Yields a temporary file that then replaces `path`, so that no reader sees only a part."""
    path.parent.mkdir(parents=True, exist_ok=True)
    # Use a unique temporary name, because a worker that was evicted from the job may still be
    # writing the same file.
    temporary = path.with_name(f".{os.urandom(8).hex()}.convoy.tmp")
    try:
        yield temporary
        temporary.replace(path)
    finally:
        temporary.unlink(missing_ok=True)
