"""What goes wrong, in terms of the user's file."""
from __future__ import annotations

import contextlib
import traceback
from collections.abc import Iterator
from pathlib import Path
from typing import NoReturn

CURES = (
    (("data-dependent", "GuardOnDataDependent", "Could not guard", "bool(", "control flow"),
     "what is computed must not depend on the values of a tensor: use torch.where instead of `if`"),
    (("specialized", "Constraints violated", "not all values", "marked as dynamic"),
     "a network must take batches of any size: take the size from images.shape[0], and loop over no batch"),
)


class Refused(Exception):
    """What is wrong, and what to do."""


def refuse(reason: str) -> NoReturn:
    raise Refused(reason)


def explained(error: BaseException, path: Path | None) -> str:
    """The first line of a message, and the line of the user's file that it is about."""
    text = next((line.strip() for line in str(error).splitlines() if line.strip()), type(error).__name__)
    where = [frame for frame in traceback.extract_tb(error.__traceback__) if path is not None and Path(frame.filename).resolve() == path.resolve()]
    if not where:
        return text
    return f"{path}:{where[-1].lineno}, `{where[-1].line}`: {text}"


@contextlib.contextmanager
def explaining(what: str, path: Path | None, advice: str = "") -> Iterator[None]:
    """Whatever the code of others raises, in one line."""
    try:
        yield
    except Refused:
        raise
    except Exception as error:  # noqa: BLE001
        refuse(f"{what}: {explained(error, path)}{cure(error)}{advice}")


def cure(error: BaseException) -> str:
    text = f"{type(error).__name__} {error}"
    return next((f"; {advice}" for signs, advice in CURES if any(sign in text for sign in signs)), "")
