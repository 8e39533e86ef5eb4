"""Runs the `convoy` command, through which the client does everything."""

import atexit
import functools
import os
import re
import shutil
import subprocess
import sys
import threading
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from importlib import metadata
from typing import IO

# How `convoy` ends the first line of an error that has a code.
_CODE = re.compile(r"\A(.*) \[([a-z-]+)\]$", re.MULTILINE)


class ConvoyError(Exception):
    """The `convoy` command failed. The message is the command's own error message.

    `code` names the kind of error, such as "unknown-job". It is None if the error has no code.
    """

    code: str | None = None


def with_code(error: ConvoyError) -> ConvoyError:
    """Moves the code to `error.code`, from a message that ends with what `convoy` printed."""
    text = str(error)
    if match := _CODE.match(text):
        error.code = match[2]
        error.args = (match[1] + text[match.end() :],)
    return error


@functools.cache
def program() -> str:
    """The path of `convoy`. Prefers the wheel's own, since a notebook's kernel may have another
    PATH.
    """
    try:
        files = metadata.files("convoy-train") or []
    except metadata.PackageNotFoundError:
        files = []
    candidates = [str(file.locate()) for file in files if file.name == "convoy"]
    for candidate in [*candidates, "convoy"]:
        if path := shutil.which(candidate):
            return os.path.abspath(path)
    raise ConvoyError(
        "the command `convoy` was not found: install the wheel convoy-train, or add the command's "
        "folder to PATH"
    )


def flags(**values: object) -> list[str]:
    """Turns keywords into flags, leaving out those that are None or False."""
    named = (("--" + name.replace("_", "-"), value) for name, value in values.items())
    return [
        flag if value is True else f"{flag}={value}"
        for flag, value in named
        if value is not None and value is not False
    ]


def spawn(
    arguments: Sequence[str], stdout: int | IO[bytes], stderr: int | IO[bytes]
) -> "subprocess.Popen[str]":
    """Starts the command in a session of its own, which Ctrl-C does not reach."""
    return subprocess.Popen(
        [program(), *arguments],
        stdin=subprocess.DEVNULL,
        stdout=stdout,
        stderr=stderr,
        env={**os.environ, "CONVOY_PYTHON": os.environ.get("CONVOY_PYTHON") or sys.executable},
        encoding="utf-8",
        errors="replace",
        start_new_session=True,
    )


def error_text(lines: Iterable[str]) -> str:
    """Returns the command's error, and shows the progress and warnings that come before it."""
    error = ""
    for line in lines:
        if error or line.startswith("error: "):
            error += line
        else:
            sys.stderr.write(line)
    return error.removeprefix("error: ").strip()


def exit_text(code: int) -> str:
    return (
        f"`convoy` was killed by signal {-code}"
        if code < 0
        else f"`convoy` ended with exit code {code}"
    )


@contextmanager
def running(
    arguments: Sequence[str], stdout: int = subprocess.PIPE
) -> Iterator["subprocess.Popen[str]"]:
    """Runs the command during the block, then raises its error. Stops it if the block raises."""
    errors: list[str] = []
    with spawn(arguments, stdout, subprocess.PIPE) as process:
        reader = threading.Thread(
            target=lambda: errors.append(error_text(process.stderr or [])), daemon=True
        )
        reader.start()

        def stop() -> None:
            process.terminate()
            reader.join()

        # Stop the command at exit. Python closes an unfinished generator only after it has frozen
        # daemon threads such as the reader, and cleaning up that late would abort the interpreter.
        atexit.register(stop)
        try:
            yield process
            process.wait()
        finally:
            stop()
            atexit.unregister(stop)
    if process.returncode:
        raise with_code(ConvoyError("".join(errors) or exit_text(process.returncode)))


def lines(arguments: Sequence[str]) -> Iterator[str]:
    """Yields the command's output as it comes."""
    with running(arguments) as process:
        # Not `yield from`, which would close the pipe before the command is stopped.
        for line in process.stdout or []:  # noqa: UP028
            yield line


def output(arguments: Sequence[str]) -> str:
    return "".join(lines(arguments))


def partial_output(arguments: Sequence[str]) -> str:
    """Like `output`, for commands that continue after one file fails. Raises only if there was no
    output.
    """
    received = []
    try:
        for line in lines(arguments):
            received.append(line)  # noqa: PERF402 - keeps what came before an error
    except ConvoyError as error:
        if not received:
            raise
        print(f"warning: the result is incomplete: {error}", file=sys.stderr)
    return "".join(received)
