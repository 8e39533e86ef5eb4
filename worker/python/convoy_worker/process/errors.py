"""Converts an exception from a user's script into a failure message, and decides whether it ends
the whole job (`ScriptError`) or only this worker (`NodeError`).
"""

import contextlib
import pickle
import platform
import re
import sys
from collections.abc import Iterable, Iterator

from convoy_worker.process.pins import explain_missing
from convoy_worker.process.tracebacks import Origin, describe_job_line, format_traceback, origin_of

# The message is stored in the coordinators' state, so its size is limited. The worker's log gets
# the whole text.
MAX_CAUSE_BYTES = 4000
MAX_SUMMARY_BYTES = 1500
MAX_JOB_LINE_BYTES = 400
MAX_SAMPLE_BYTES = 1000
MAX_LISTED_NAMES = 5
# The exception attribute that describes the sample that the dataset was reading.
SAMPLE_ATTRIBUTE = "convoy_sample"

# Must match the marker in `common/src/released_text.rs`.
EXCEPTION_MARKER = "the script raised "
# Replaces the marker if the script is not at fault.
BUG_PREFIX = "internal error: Convoy raised "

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
    """Wraps `error` in a ScriptError or NodeError, whose message has a summary line, the script's
    line, any hint and the traceback.
    """
    if isinstance(error, ConvoyError):
        return error
    message = f"{type(error).__name__}: {error}"
    if LIBRARY_ERROR.search(message):
        message += pending_gpu_error()
    is_device_fault = DEVICE_ERROR.search(str(error)) and DEVICE_ASSERT not in message
    is_node_error = isinstance(error, NODE_ERRORS) or is_device_fault
    if not hint:
        hint = next((text for part, text in HINTS.items() if part in message), None)
    sample = vars(error).get(SAMPLE_ATTRIBUTE)
    # An error with a known cause is not a bug in Convoy, wherever it was raised.
    origin = Origin.SCRIPT if hint or sample or is_node_error else origin_of(error)

    lines = [truncate(summary_line(error, origin), MAX_SUMMARY_BYTES)]
    if job_line := describe_job_line(error):
        lines.append(truncate(job_line, MAX_JOB_LINE_BYTES))
    if advice := hint or bug_report_hint(origin):
        lines.append(advice)
    if sample:
        lines.append(truncate(f"While reading {sample}.", MAX_SAMPLE_BYTES))
    kind = NodeError if is_node_error else ScriptError
    return kind(with_end_of_traceback("\n".join(lines), format_traceback(error, origin)))


def summary_line(error: BaseException, origin: Origin) -> str:
    prefix = BUG_PREFIX if origin is Origin.CONVOY else EXCEPTION_MARKER
    summary = f"{prefix}{type(error).__name__}: {error}".splitlines()[0]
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
    return summary


def bug_report_hint(origin: Origin) -> str | None:
    """Asks for a bug report, if Convoy may be at fault."""
    torch_version = getattr(sys.modules.get("torch"), "__version__", "not imported")
    request = (
        "Please report it with this message, the output of `convoy --version` and, if you can, the "
        f"script (Python {platform.python_version()}, torch {torch_version})."
    )
    match origin:
        case Origin.SCRIPT:
            return None
        case Origin.CONVOY_CALLED_BY_SCRIPT:
            return (
                "That line called a function that Convoy replaces, so check its arguments. If it "
                f"works without Convoy, this is a bug in Convoy. {request}"
            )
        case Origin.CONVOY:
            return f"This is a bug in Convoy, even if the script triggers it. {request}"


def truncate(text: str, max_bytes: int) -> str:
    return text.encode(errors="replace")[:max_bytes].decode(errors="ignore")


def with_end_of_traceback(head: str, whole_traceback: str) -> str:
    """Appends as much of the traceback's end as fits. If it is cut, the log gets all of it."""
    head_bytes = f"{head}\n".encode(errors="replace")
    traceback_bytes = whole_traceback.encode(errors="replace")
    available_bytes = MAX_CAUSE_BYTES - len(head_bytes)
    if len(traceback_bytes) > available_bytes:
        print(traceback_bytes.decode(), file=sys.stderr)
    return (head_bytes + traceback_bytes[-available_bytes:]).decode(errors="ignore")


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
def requiring(rule: str) -> Iterator[None]:
    """Wraps Convoy's use of a value from the script, so that an exception blames that value and
    names the `rule` that it must follow.
    """
    try:
        yield
    except (AttributeError, TypeError, ValueError, pickle.PicklingError) as error:
        raise classify(error, rule) from None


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
