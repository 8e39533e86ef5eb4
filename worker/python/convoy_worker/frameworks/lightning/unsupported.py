"""The errors for the parts of Lightning's Trainer that Convoy's stand-in lacks."""

import contextlib
from collections.abc import Iterator
from typing import NoReturn

from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.needed_keys import need
from convoy_worker.process.tracebacks import find_job_line


def require_step_form(reason: str) -> NoReturn:
    need("python.form", "step")
    raise ScriptError(
        f'the "loss" form would not train as the script\'s Trainer does: {reason}',
        hint='set python.form = "step", or write a new spec with `convoy new`',
        code=Code.UNSUPPORTED_FEATURE,
    )


class UnsupportedAttribute(ScriptError, AttributeError):
    """It is an AttributeError too, so that `hasattr` works."""

    code = Code.UNSUPPORTED_FEATURE


def unsupported_attribute(path: str, cure: str) -> UnsupportedAttribute:
    return UnsupportedAttribute(
        f"self.trainer.{path} is not available here, since Convoy runs no Trainer", hint=cure
    )


def unknown_in_loader(name: str) -> ScriptError:
    return ScriptError(
        f"{name} is unknown while data is being loaded",
        hint="to get the epoch, add a set_epoch(epoch) method to the dataset",
        code=Code.UNSUPPORTED_FEATURE,
    )


class LoopInLoader:
    """Replaces a real Trainer's loop in a loader process."""

    def __getattr__(self, name: str) -> NoReturn:
        if name.startswith("__"):
            raise AttributeError(name)
        raise unknown_in_loader("the Trainer's epoch or step")


@contextlib.contextmanager
def explaining_missing_logger() -> Iterator[None]:
    """Without ranks, `self.logger` is None, since scripts test for that before they use it."""
    try:
        yield
    except AttributeError as error:
        line = find_job_line(error)
        if not (line and error.obj is None and f".logger.{error.name}" in line.source):
            raise
        raise UnsupportedAttribute(
            f"self.logger.{error.name} is not available here, since Convoy runs no loggers",
            hint=[
                "log numbers with self.log(), which --track sends to MLflow or W&B",
                "put other uses of the logger below `if self.logger:`",
            ],
        ).with_traceback(error.__traceback__) from None
