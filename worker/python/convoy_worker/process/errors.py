"""The errors that the worker reports. Each carries a *diagnostic*, as `common/src/diagnostic.rs`
defines it. `classify` converts any exception into one, and decides whether it ends the whole job
(`ScriptError`) or only this worker (`NodeError`).
"""

import contextlib
import dataclasses
import enum
import json
import pickle
import platform
import re
import sys
from collections.abc import Iterable, Iterator, Sequence

from convoy_worker.process.known_errors import INVALID_GPU, NO_GPU_ERROR, Note, explain
from convoy_worker.process.tracebacks import (
    Origin,
    find_job_line,
    format_traceback,
    origin_of,
)

# The message is stored in the coordinators' state, so its size is limited. The worker's log gets
# the whole text.
MAX_MESSAGE_BYTES = 4000
MAX_HEADLINE_BYTES = 1500
MAX_JOB_LINE_BYTES = 400
MAX_SAMPLE_BYTES = 1000
MAX_LISTED_NAMES = 5
MAX_HINTS = 3
# The exception attribute that describes the sample that the dataset was reading.
SAMPLE_ATTRIBUTE = "convoy_sample"
# The exception attribute that marks that sample as the cause, so that every node would fail.
BROKEN_SAMPLE_ATTRIBUTE = "convoy_is_sample_broken"
# The exception attribute that holds the `Note` of `noting`.
NOTE_ATTRIBUTE = "convoy_note"

EXCEPTION_MARKER = "the script raised "
# Replaces the marker if the script is not at fault.
BUG_PREFIX = "internal error: Convoy raised "

# Failures that might not happen on another node.
NODE_ERRORS = (OSError, ImportError, MemoryError)
DEVICE_ERROR = re.compile(
    r"CUDA (driver )?error|CUDNN_STATUS|CUBLAS_STATUS|NVIDIA driver|No CUDA GPUs|out of"
    r" memory|DefaultCPUAllocator"
)
MEMORY_ERROR = re.compile("^MemoryError|out of memory|DefaultCPUAllocator")
# Matches exceptions that the size of a batch may have caused.
SIZE_ERROR = re.compile(r"^AssertionError|\b(batch|divisible|even|shape|size)(\b|_)", re.IGNORECASE)

# A *cure* is the text of a hint: it starts in lower case, and has no final full stop.
DATASET_CURE = (
    "a sample must depend only on its index, the latest set_epoch() and seeded generators: sort "
    "file lists, and keep no state between reads"
)
RANDOMNESS_CURE = (
    "draw random numbers from torch, random, np.random or a generator made in __init__, not from a "
    "new default_rng(), the clock or the pid"
)


class Code(enum.Enum):
    """Those codes of `common/src/diagnostic/code.rs` that this package uses."""

    BATCH_SIZE = "batch-size"
    CHANGED_CODE = "changed-code"
    CHANGED_TRAINING = "changed-training"
    FILE_ACCESS = "file-access"
    IGNORED_CODE = "ignored-code"
    INTERNAL_ERROR = "internal-error"
    INVALID_DATA = "invalid-data"
    INVALID_USAGE = "invalid-usage"
    INVALID_VALUE = "invalid-value"
    MACHINE_RESOURCES = "machine-resources"
    MISSING_MODULE = "missing-module"
    MISSING_PROGRAM = "missing-program"
    NO_GPU = "no-gpu"
    NONDETERMINISTIC = "nondeterministic"
    NOT_FINITE = "not-finite"
    OUT_OF_MEMORY = "out-of-memory"
    RANKS_DISAGREE = "ranks-disagree"
    SCRIPT_CONTRACT = "script-contract"
    SCRIPT_EXCEPTION = "script-exception"
    STATE_MISMATCH = "state-mismatch"
    UNKNOWN_KEY = "unknown-key"
    UNSAVED_STATE = "unsaved-state"
    UNSUPPORTED_FEATURE = "unsupported-feature"
    WORKER_FAILED = "worker-failed"


@dataclasses.dataclass
class Place:
    # Set only together with `trace`.
    file: str | None = None
    line: int | None = None
    # Whole sentences on what was being done.
    context: list[str] = dataclasses.field(default_factory=list)
    trace: str | None = None


class ConvoyError(Exception):
    """An error with a self-contained message. Loader processes pickle it, which passes only the
    headline to the constructor and then restores the attributes.
    """

    code = Code.WORKER_FAILED

    def __init__(
        self,
        headline: str,
        *,
        cause: str | None = None,
        hint: str | Sequence[str] = (),
        code: Code | None = None,
        place: Place | None = None,
    ) -> None:
        """`headline` says what happened, without advice. `hint` is one fix or several, with the
        likeliest first. Without a `code`, the error has that of its class.
        """
        super().__init__(headline)
        self.headline = headline
        self.causes = [cause] if cause else []
        self.hints = [hint] if isinstance(hint, str) else list(hint)
        self.code = code or self.code
        self.place = place or Place()

    def __str__(self) -> str:
        """All the text, in the form of Rust's `Display`."""
        first_line = "; ".join([": ".join([self.headline, *self.causes]), *self.hints])
        return "\n".join(filter(None, [first_line, *self.place.context, self.place.trace]))

    def diagnostic_json(self, *, is_warning: bool = False) -> str:
        """Rust's `Diagnostic`."""
        place = {name: value for name, value in vars(self.place).items() if value}
        severity = "bug" if self.code is Code.INTERNAL_ERROR else "error"
        diagnostic = {
            "severity": "warning" if is_warning else severity,
            "code": self.code.value,
            "headline": self.headline,
            "causes": self.causes,
            "hints": self.hints,
            "place": place or None,
        }
        # A file name that is not UTF-8 contains lone surrogates, which Rust rejects.
        return json.dumps(diagnostic, ensure_ascii=False).encode(errors="replace").decode()


class ScriptError(ConvoyError):
    """The script failed or broke one of Convoy's rules for scripts. This ends the job."""

    code = Code.SCRIPT_CONTRACT


class StateMismatch(ScriptError):
    """A stored state does not fit the script."""

    code = Code.STATE_MISMATCH


class NodeError(ConvoyError):
    """This worker can't continue, but a worker on another node might succeed."""


def classify(error: BaseException, note: Note | None = None) -> ConvoyError:
    """Wraps `error` in a ScriptError or NodeError, with the script's line and the traceback. A
    `note` explains the error as the script's fault.
    """
    if isinstance(error, ConvoyError):
        add_job_line(error)
        return error
    message = f"{type(error).__name__}: {error}"
    is_device_fault = DEVICE_ERROR.search(str(error)) and INVALID_GPU not in message
    is_node_error = isinstance(error, NODE_ERRORS) or is_device_fault
    if vars(error).get(BROKEN_SAMPLE_ATTRIBUTE):
        is_node_error = False
    note = note or explain(error, message)
    sample = vars(error).get(SAMPLE_ATTRIBUTE)
    # An error with a known cause is not a bug in Convoy, wherever it was raised.
    origin = Origin.SCRIPT if note or sample or is_node_error else origin_of(error)
    notes = [
        part for part in (note, vars(error).get(NOTE_ATTRIBUTE), explain_origin(origin)) if part
    ]

    prefix = BUG_PREFIX if origin is Origin.CONVOY else EXCEPTION_MARKER
    headline = f"{prefix}{type(error).__name__}: {error}".splitlines()[0].removesuffix(": ")
    kind = NodeError if is_node_error else ScriptError
    result = kind(
        truncate(headline, MAX_HEADLINE_BYTES),
        hint=[hint for part in notes for hint in part.hints][:MAX_HINTS],
        code=Code.INTERNAL_ERROR if origin is Origin.CONVOY else code_of(error, message),
        place=place_of(error, sample),
    )
    result.causes += [part.cause for part in notes if part.cause]
    trace = format_traceback(error, origin)
    # Without frames, the traceback may only repeat the headline.
    if result.place.file or trace not in result.headline:
        result.place.trace = end_of_traceback(trace, after=f"{result}\n")
    return result


def add_job_line(error: ConvoyError) -> None:
    """Names the line of the job's code that led to `error`, unless its message has a place."""
    line = find_job_line(error) if error.place == Place() else None
    if line and f"{line.file}:{line.number}" not in error.headline:
        error.place.context.append(truncate(line.describe(), MAX_JOB_LINE_BYTES))


def place_of(error: BaseException, sample: str | None) -> Place:
    """All of the place but its trace."""
    place = Place()
    if line := find_job_line(error):
        place.file, place.line = line.file, line.number
        if not line.is_last:
            place.context.append(truncate(line.describe(), MAX_JOB_LINE_BYTES))
    if sample:
        place.context.append(truncate(f"While reading {sample}.", MAX_SAMPLE_BYTES))
    return place


def code_of(error: BaseException, message: str) -> Code:
    if isinstance(error, ModuleNotFoundError):
        return Code.MISSING_MODULE
    if MEMORY_ERROR.search(message):
        return Code.OUT_OF_MEMORY
    return Code.NO_GPU if NO_GPU_ERROR.search(message) else Code.SCRIPT_EXCEPTION


def explain_origin(origin: Origin) -> Note | None:
    """Asks for a bug report, if Convoy may be at fault."""
    torch_version = getattr(sys.modules.get("torch"), "__version__", "not imported")
    request = (
        "please report it with this message, the output of `convoy --version` and, if you can, the "
        f"script (Python {platform.python_version()}, torch {torch_version})"
    )
    match origin:
        case Origin.SCRIPT:
            return None
        case Origin.SIGNATURE:
            return Note(hints=["Convoy calls this function, so change its parameters to match"])
        case Origin.CONVOY_CALLED_BY_SCRIPT:
            return Note(
                hints=[
                    "that line called a function that Convoy replaces, so check its arguments",
                    f"if it works without Convoy, this is a bug in Convoy; {request}",
                ]
            )
        case Origin.CONVOY:
            return Note(
                hints=[f"this is a bug in Convoy, even if the script triggers it; {request}"]
            )


def truncate(text: str, max_bytes: int) -> str:
    return text.encode(errors="replace")[:max_bytes].decode(errors="ignore")


def end_of_traceback(whole: str, after: str) -> str:
    """As much of the traceback's end as fits `after` the rest of the message, but at least a line's
    worth. If it is cut, the log gets all of it.
    """
    whole_bytes = whole.encode(errors="replace")
    free_bytes = max(MAX_MESSAGE_BYTES - len(after.encode(errors="replace")), MAX_JOB_LINE_BYTES)
    if len(whole_bytes) > free_bytes:
        print(whole_bytes.decode(), file=sys.stderr)
    return whole_bytes[-free_bytes:].decode(errors="ignore")


@contextlib.contextmanager
def noting(note: Note | None) -> Iterator[None]:
    """Attaches `note` to an exception for `classify`, without changing whom it blames."""
    try:
        yield
    except Exception as error:
        if note:
            vars(error).setdefault(NOTE_ATTRIBUTE, note)
        raise


def note_lack_of_memory(error: Exception, cure: str) -> None:
    """Gives `error` this hint instead of the usual ones, if it says that memory ran out."""
    if MEMORY_ERROR.search(f"{type(error).__name__}: {error}"):
        vars(error).setdefault(NOTE_ATTRIBUTE, Note(hints=[cure]))


@contextlib.contextmanager
def explaining_memory(cure: str) -> Iterator[None]:
    try:
        yield
    except Exception as error:
        note_lack_of_memory(error, cure)
        raise


@contextlib.contextmanager
def requiring(rule: str) -> Iterator[None]:
    """Wraps Convoy's use of a value from the script, so that an exception blames that value and
    names the `rule` that it must follow.
    """
    try:
        yield
    except (AttributeError, TypeError, ValueError, pickle.PicklingError) as error:
        raise classify(error, Note(hints=[rule])) from None


@contextlib.contextmanager
def explaining_sizes(hint: str | None) -> Iterator[None]:
    """Adds `hint`, which describes the batch sizes, to an exception that they may have caused."""
    try:
        yield
    except (AssertionError, IndexError, RuntimeError, ValueError) as error:
        message = f"{type(error).__name__}: {error}"
        if hint and SIZE_ERROR.search(message) and not explain(error, message):
            raise classify(error, Note(hints=[hint])) from None
        raise


def list_names(names: Iterable[str]) -> str:
    """The first few names, for a message."""
    unique = list(dict.fromkeys(names))
    rest = len(unique) - MAX_LISTED_NAMES
    listed = ", ".join(unique[:MAX_LISTED_NAMES])
    return f"{listed} and {rest} more" if rest > 0 else listed


def return_cures(result: object) -> list[str]:
    """The hints for a function of the script that gave this unusable result."""
    return ["add a return statement"] if result is None else []
