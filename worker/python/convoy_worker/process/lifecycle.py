"""Sets up and shuts down the Python process of a worker: signal handling, forked children, the
import of torch, and a quick exit. This module is loaded before torch is imported.
"""

import atexit
import contextlib
import faulthandler
import gc
import importlib.util
import io
import os
import signal
import socket
import stat
import sys
import tempfile
from collections.abc import Iterator
from typing import NoReturn

import convoy_native

from convoy_worker.process.errors import Code, NodeError
from convoy_worker.process.pins import redirect_reads
from convoy_worker.process.versions import TORCH, or_other_python

# The working directory and environment at startup, before the script can change them.
START_FOLDER, START_ENVIRONMENT = os.getcwd(), dict(os.environ)
# The worker handles these signals itself. Batch schedulers send them to every process of a job.
SHUTDOWN_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)


def prepare() -> None:
    redirect_reads()
    # Print the Python stack if a C library crashes.
    faulthandler.enable(all_threads=False)
    # Disable KeyboardInterrupt, which would look like a failure of the script.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    os.register_at_fork(after_in_child=detach_from_worker)


def detach_from_worker() -> None:
    """Runs in a forked child: resets the worker's signal handlers and closes its network sockets.
    Other workers notice a dead worker only when all copies of its sockets are closed.
    """
    for number in SHUTDOWN_SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        # The descriptor of the listing itself is closed already.
        with contextlib.suppress(OSError):
            if descriptor > 2 and is_network_socket(descriptor):
                # Replace the socket with /dev/null instead of closing it, because objects in this
                # process still refer to its number.
                os.dup2(null, descriptor, inheritable=False)
    os.close(null)


def is_network_socket(descriptor: int) -> bool:
    if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
        return False
    # Suspend any default timeout. It would make the new socket object non-blocking, and with it the
    # parent's socket.
    timeout = socket.getdefaulttimeout()
    socket.setdefaulttimeout(None)
    with socket.socket(fileno=os.dup(descriptor)) as duplicate:
        socket.setdefaulttimeout(timeout)
        return duplicate.family in (socket.AF_INET, socket.AF_INET6)


def exit_quickly(code: int) -> NoReturn:
    """Runs atexit handlers, flushes files and exits. Python's normal exit takes seconds with torch
    loaded, and waits for any thread that the script has left running.
    """
    convoy_native.set_activity("running the script's atexit handlers")
    atexit._run_exitfuncs()
    # `get_objects` omits the objects that `importing_torch` has frozen, which may include files.
    gc.unfreeze()
    for candidate in gc.get_objects():
        if type(candidate) in (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom):
            with contextlib.suppress(OSError, ValueError):
                candidate.flush()
    os._exit(code)


@contextlib.contextmanager
def importing_torch() -> Iterator[None]:
    """Hides torch's objects from the garbage collector, since they last as long as the process.
    Scanning them would take a quarter of the import time, and slow down every later collection,
    including those during a recovery.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def require_torch(on_gpu: bool) -> None:
    if importlib.util.find_spec("torch") is None:
        raise NodeError(
            f"{sys.executable} has no PyTorch",
            hint=or_other_python(f"run `{sys.executable} -m pip install torch`"),
            code=Code.MISSING_PROGRAM,
        )
    with importing_torch():
        import torch
    TORCH.require(torch.__version__)
    if on_gpu and not torch.cuda.is_available():
        raise NodeError(
            f"torch {torch.__version__} in {sys.executable} finds no GPU",
            hint=or_other_python("install a build for this node's CUDA driver"),
            code=Code.NO_GPU,
        )


def import_torch(is_bitwise: bool) -> None:
    """For a standby: imports what a worker imports before CUDA and the script."""
    with importing_torch():
        import torch

        if is_bitwise:
            # Any call of this imports torch's compiler.
            torch.use_deterministic_algorithms(False)


def update_environment(variables: dict[str, str]) -> None:
    os.environ.update(variables)


def find_temporary_folder() -> None:
    """The first search writes a file, which a standby must not."""
    tempfile.gettempdir()
