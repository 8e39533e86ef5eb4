"""Converts an exception from a user's script into a failure message, and decides whether it ends
the whole job (`ScriptError`) or only this worker (`NodeError`).
"""

import contextlib
import re
import sys
import traceback
from collections.abc import Iterable, Iterator

from convoy_worker.process.pins import explain_missing

# The message is stored in the coordinators' state, so its size is limited. The worker's log gets
# the whole text.
MAX_CAUSE_BYTES = 4000
MAX_SUMMARY_BYTES = 1500
MAX_SAMPLE_BYTES = 1000
MAX_LISTED_NAMES = 5
# The exception attribute that describes the sample that the dataset was reading.
SAMPLE_ATTRIBUTE = "convoy_sample"

# Must match the marker in `common/src/script_failure.rs`.
EXCEPTION_MARKER = "the script raised "

# Failures that might not happen on another node.
NODE_ERRORS = (OSError, ImportError, MemoryError)
DEVICE_ERROR = re.compile(
    r"CUDA (driver )?error|CUDNN_STATUS|CUBLAS_STATUS|NVIDIA driver|No CUDA GPUs|out of"
    r" memory|DefaultCPUAllocator"
)
# These library errors may be only a consequence of a kernel that failed earlier.
LIBRARY_ERROR = re.compile("CUDNN_STATUS|CUBLAS_STATUS")
# A kernel got an invalid argument. This would fail on any GPU, so the node is not at fault.
DEVICE_ASSERT = "device-side assert triggered"
NONDETERMINISTIC_OPERATOR = "does not have a deterministic implementation"
# Keyed by a substring of the exception's type or message.
HINTS = {
    DEVICE_ASSERT: (
        "A label or an index is probably out of range, and the traceback may show a later line. Run"
        " on the CPU to see the invalid value."
    ),
    NONDETERMINISTIC_OPERATOR: (
        "This operator is nondeterministic, and the startup check did not reach it. Avoid it, or "
        'set training.reproducibility = "fast".'
    ),
    "LimitHit": (
        "torch.compile hit its recompile limit. Pass dynamic=True to torch.compile, or set "
        'training.reproducibility = "fast".'
    ),
}
# Matches exceptions that the size of a batch may have caused.
SIZE_ERROR = re.compile(r"^AssertionError|\b(batch|divisible|even|shape|size)(\b|_)", re.IGNORECASE)

# A *cure* is the advice at the end of an error message.
DATASET_CURE = (
    "A sample must depend only on its index, the latest set_epoch() and seeded generators. Sort "
    "file lists, and keep no state between reads."
)
RANDOMNESS_CURE = (
    "Draw random numbers from torch, random, np.random or a generator made in __init__, not from a "
    "new default_rng(), the clock or the pid."
)


class ConvoyError(Exception):
    """An error with a self-contained message, shown without a traceback."""


class ScriptError(ConvoyError):
    """The script failed or broke one of Convoy's rules for scripts. This ends the job."""


class StateMismatch(ScriptError):
    """A stored state does not fit the script."""


class NodeError(ConvoyError):
    """This worker can't continue, but a worker on another node might succeed."""


def classify(error: BaseException, hint: str | None = None) -> ConvoyError:
    """Wraps `error` in a ScriptError or NodeError, whose message has a summary line, any hint and
    the traceback.
    """
    if isinstance(error, ConvoyError):
        return error
    report = traceback.TracebackException.from_exception(error)
    user_frames = [
        frame
        for frame in report.stack
        if not frame.filename.startswith(("<convoy_worker", "<frozen", contextlib.__file__))
    ]
    report.stack[:] = user_frames or report.stack
    summary = f"{EXCEPTION_MARKER}{type(error).__name__}: {error}".splitlines()[0]
    if isinstance(error, SystemExit):
        summary += '; put code that parses arguments or trains below `if __name__ == "__main__":`'
    if type(error).__name__ == "BdbQuit":
        # This exception has no message, so `summary` already ends with ": ".
        summary += "remove breakpoint(), since a worker has no terminal"
    explanation = explain_missing(error)
    if explanation:
        summary += f"; {explanation}"
    elif isinstance(error, ModuleNotFoundError):
        summary += f"; install it for {sys.executable}, or choose another Python with --python"
    # The result is `head` (summary, hint and sample), followed by the end of the traceback.
    head = summary.encode(errors="replace")[:MAX_SUMMARY_BYTES] + b"\n"
    message = f"{type(error).__name__}: {error}"
    if LIBRARY_ERROR.search(message):
        message += pending_gpu_error()
    if not hint:
        hint = next((text for part, text in HINTS.items() if part in message), None)
    if hint:
        head += f"{hint}\n".encode()
    sample = vars(error).get(SAMPLE_ATTRIBUTE)
    if sample:
        head += f"While reading {sample}.".encode(errors="replace")[:MAX_SAMPLE_BYTES] + b"\n"
    whole = "".join(report.format()).rstrip().encode(errors="replace")
    if len(head + whole) > MAX_CAUSE_BYTES:
        print(whole.decode(), file=sys.stderr)
    # Keep as much of the end of the traceback as fits.
    available_bytes = MAX_CAUSE_BYTES - len(head)
    tail = whole[-available_bytes:]
    is_device_fault = DEVICE_ERROR.search(str(error)) and DEVICE_ASSERT not in message
    kind = NodeError if isinstance(error, NODE_ERRORS) or is_device_fault else ScriptError
    return kind((head + tail).decode(errors="ignore"))


def pending_gpu_error() -> str:
    """The error of an earlier failed kernel, which CUDA reports again on every call, or ""."""
    cuda = sys.modules.get("torch.cuda")
    try:
        if cuda and cuda.is_initialized():
            cuda.synchronize()
    except RuntimeError as error:
        return str(error)
    return ""


@contextlib.contextmanager
def noting(note: str | None) -> Iterator[None]:
    """Adds a line below the traceback of an exception, from Python 3.11 on."""
    try:
        yield
    except Exception as error:
        if note and hasattr(error, "add_note"):
            error.add_note(note)
        raise


@contextlib.contextmanager
def explaining_sizes(hint: str | None) -> Iterator[None]:
    """Adds `hint`, which describes the batch sizes, to an exception that they may have caused."""
    try:
        yield
    except (AssertionError, IndexError, RuntimeError, ValueError) as error:
        if hint and SIZE_ERROR.search(f"{type(error).__name__}: {error}"):
            raise classify(error, hint) from None
        raise


def list_names(names: Iterable[str]) -> str:
    """The first few names, for a message."""
    unique = list(dict.fromkeys(names))
    rest = len(unique) - MAX_LISTED_NAMES
    listed = ", ".join(unique[:MAX_LISTED_NAMES])
    return f"{listed} and {rest} more" if rest > 0 else listed
