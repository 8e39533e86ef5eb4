"""What goes wrong, in terms of the user's file."""
from __future__ import annotations

import contextlib
import sys
import time
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

from .lines import is_users, shown

# Of errors that come from a tensor on a GPU, or from the lack of one.
DEVICE_SIGNS = ("CUDA", "NVIDIA", "cuda:", "torch.cuda.")
STARTED = time.monotonic()
# Most exports are over before they would report progress.
QUIET_SECONDS = 30
CURES = (
    (("data-dependent", "GuardOnDataDependent", "Could not guard", "bool(", "control flow"),
     "control flow must not depend on the values of a tensor: use torch.where instead of `if`"),
    (("specialized", "Constraints violated", "not all values", "marked as dynamic"),
     "the model must accept any batch size: take the size from images.shape[0], and don't loop over the batch"),
)


class Refused(Exception):
    """What is wrong, and what to do."""


def refuse(reason: str) -> NoReturn:
    raise Refused(reason)


def note(text: str) -> None:
    """Says how something was understood that the user may have meant otherwise."""
    print(f"note: {text}", file=sys.stderr, flush=True)


def progress(text: str) -> None:
    """Names the check that begins, once the export has taken long."""
    if (seconds := time.monotonic() - STARTED) >= QUIET_SECONDS:
        print(f"{seconds:.0f} s: {text}", file=sys.stderr, flush=True)


def explained(error: BaseException, path: Path | None) -> str:
    """The first line of a message, and the line of the user's file that it is about."""
    text = next((line.strip() for line in str(error).splitlines() if line.strip()), type(error).__name__)
    frames = traceback.extract_tb(error.__traceback__)
    where = [frame for frame in frames if path is not None and Path(frame.filename).resolve() == path.resolve()]
    where = where or [frame for frame in frames if is_users(frame.filename)]
    return shown(where[-1].filename, where[-1].lineno or 0) + text if where else text


@contextlib.contextmanager
def explaining(what: str, path: Path | None, advice: str = "") -> Iterator[None]:
    """Whatever the code of others raises, in one line."""
    try:
        yield
    except Refused:
        raise
    except Exception as error:  # noqa: BLE001
        if any(sign in str(error) for sign in DEVICE_SIGNS):
            refuse(f"the model hard-codes a GPU device, but export runs on the CPU: {explained(error, path)}; workers choose the device, so use "
                   "another tensor's device, as in device=images.device")
        refuse(f"{what}: {explained(error, path)}{cure(error)}{advice}")


def cure(error: BaseException) -> str:
    text = f"{type(error).__name__} {error}"
    return next((f"; {advice}" for signs, advice in CURES if any(sign in text for sign in signs)), "")
