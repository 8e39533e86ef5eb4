"""Prepares the Python process for being a worker. It runs before torch is imported."""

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
from collections.abc import Iterator
from typing import NoReturn

import convoy_native

from .errors import NodeError
from .pins import redirect_reads

MIN_TORCH = (2, 5)
# As they were before the script could change them.
START_FOLDER, START_ENVIRONMENT = os.getcwd(), dict(os.environ)
# The worker handles these. Batch systems send them to all processes of a job.
SHUTDOWN_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP, signal.SIGUSR1, signal.SIGUSR2)


def prepare() -> None:
    redirect_reads()
    # A crash in a C library prints the script's line.
    faulthandler.enable(all_threads=False)
    # A KeyboardInterrupt would look like a failure of the script.
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    os.register_at_fork(after_in_child=detach_from_worker)


def detach_from_worker() -> None:
    """Gives up the worker's signal handlers and connections in a forked child. Peers notice a dead
    worker only when all copies of its sockets close.
    """
    for number in SHUTDOWN_SIGNALS:
        signal.signal(number, signal.SIG_DFL)
    null = os.open(os.devnull, os.O_RDWR)
    for descriptor in map(int, os.listdir("/proc/self/fd")):
        # The descriptor of the listing itself is closed already.
        with contextlib.suppress(OSError):
            if descriptor > 2 and is_network_socket(descriptor):
                # The number stays taken, since objects in this process still refer to it.
                os.dup2(null, descriptor, inheritable=False)
    os.close(null)


def is_network_socket(descriptor: int) -> bool:
    if not stat.S_ISSOCK(os.fstat(descriptor).st_mode):
        return False
    # With a default timeout, the object would make the parent's socket non-blocking too.
    timeout = socket.getdefaulttimeout()
    socket.setdefaulttimeout(None)
    with socket.socket(fileno=os.dup(descriptor)) as duplicate:
        socket.setdefaulttimeout(timeout)
        return duplicate.family in (socket.AF_INET, socket.AF_INET6)


def exit_quickly(code: int) -> NoReturn:
    """Python's own exit takes seconds with torch, and waits for any thread that the script has
    left.
    """
    convoy_native.set_activity("running the script's atexit handlers")
    atexit._run_exitfuncs()
    gc.unfreeze()
    for candidate in gc.get_objects():
        if type(candidate) in (io.TextIOWrapper, io.BufferedWriter, io.BufferedRandom):
            with contextlib.suppress(OSError, ValueError):
                candidate.flush()
    os._exit(code)


@contextlib.contextmanager
def importing_torch() -> Iterator[None]:
    """Torch's objects last as long as the process. The garbage collector would spend a quarter of
    the import on them, and delay each recovery that frees a rank.
    """
    gc.disable()
    try:
        yield
    finally:
        gc.freeze()
        gc.enable()


def require_torch(on_gpu: bool) -> None:
    cure = "or choose another Python with --python (on a node: `python` in the agent's configuration)"
    if importlib.util.find_spec("torch") is None:
        raise NodeError(f"{sys.executable} has no PyTorch: run `{sys.executable} -m pip install torch`, {cure}")
    with importing_torch():
        import torch

    if torch.__version__ < MIN_TORCH:
        raise NodeError(f"{sys.executable} has torch {torch.__version__}, but Convoy needs {MIN_TORCH[0]}.{MIN_TORCH[1]} or newer: upgrade it, {cure}")
    if on_gpu and not torch.cuda.is_available():
        raise NodeError(f"torch {torch.__version__} in {sys.executable} finds no GPU: install a build for this node's CUDA driver, {cure}")
