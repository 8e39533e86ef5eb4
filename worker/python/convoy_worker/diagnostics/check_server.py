"""Lets `convoy new` and `convoy validate` start a script several times, but import torch and the
script's slow libraries only once. This module is loaded before torch is imported.

The *server* imports those libraries, and never runs the job's code. Its standard input is a socket
to `cli/src/script_check/server.rs`. Each line from there holds the flags of one *round* of the
check. The server forks a process for the round, and then its fresh process if the first one hands
over its results. It answers with the wait status of the last of them.

If the libraries leave the server unfit for forking, as by initialising CUDA, each round gets a new
Python instead.
"""

import argparse
import atexit
import ctypes
import importlib
import json
import os
import socket
import sys
import threading
from importlib import machinery
from pathlib import Path
from typing import NoReturn

import convoy_native

from convoy_worker.diagnostics import check_output, log_folders
from convoy_worker.diagnostics.source_scan import Prologue
from convoy_worker.process.lifecycle import (
    START_ENVIRONMENT,
    START_FOLDER,
    importing_torch,
    require_torch,
)
from convoy_worker.process.pins import without_redirection
from convoy_worker.script import hook_files

# Every check imports these. An optimizer imports the compiler, as does deterministic mode.
TORCH_MODULES = ("convoy_worker.interface", "torch._dynamo", "torch._inductor.config")
# With this, `torch.cuda.is_available()` leaves the driver uninitialised.
NVML_VARIABLE = "PYTORCH_NVML_BASED_CUDA_CHECK"
CUDA_ERROR_NOT_INITIALIZED = 3
# The sizes of object for which `randomize_addresses` shifts the allocators.
PADDED_BYTES = range(1, 1024, 16)


class Server:
    can_fork = False
    relay = check_output.Relay()
    # In a fork: the socket through which `hand_over` reaches the server.
    connection: socket.socket | None = None
    # In a fork: see `randomize_addresses`.
    padding: tuple[bytes, ...] = ()


def preload(script: str, on_gpu: bool) -> None:
    Server.can_fork = import_libraries(Path(script), on_gpu)


def serve() -> list[str]:
    """Returns only in the processes that it forks, with their flags."""
    while line := read_request():
        flags = line.split()
        status = run_in_forks(flags) if Server.can_fork else run_in_new_python(flags)
        if status is None:
            return flags
        os.write(0, f"{status}\n".encode())
    os._exit(0)


def read_request() -> str:
    """The next line, or "" at the end. The CLI sends none before it has the previous answer."""
    with open(0, encoding="utf-8", closefd=False) as requests:
        return requests.readline()


def run_in_forks(flags: list[str]) -> int | None:
    """Returns the wait status in the server, and None in a fork. Adds the flag of a fresh one."""
    status, results = fork_and_wait()
    if results is None:
        return status
    flags.append(f"--earlier-results={results}")
    status, _ = fork_and_wait()
    if status is not None:
        os.close(results)
    return status


def run_in_new_python(flags: list[str]) -> int:
    """Returns the wait status. The process starts its fresh one by itself."""
    words = [word for word in sys.orig_argv if word != "--serve"]
    words[words.index("--parent-pid") + 1] = str(os.getpid())
    child = os.posix_spawn(
        sys.executable,
        [*words, *flags],
        without_redirection(START_ENVIRONMENT),
        file_actions=[(os.POSIX_SPAWN_OPEN, 0, os.devnull, os.O_RDONLY, 0)],
    )
    return os.waitpid(child, 0)[1]


def import_libraries(script: Path, on_gpu: bool) -> bool:
    """Returns whether forks of this process will behave like new processes."""
    sets_variable = on_gpu and NVML_VARIABLE not in os.environ
    if sets_variable:
        os.environ[NVML_VARIABLE] = "1"
    try:
        require_torch(on_gpu=False)
        with importing_torch():
            for name in TORCH_MODULES:
                importlib.import_module(name)
            # OpenMP hangs in a fork of a process that has started its threads.
            sys.modules["torch"].set_num_threads(1)
            is_faithful = run_prologue(script)
    except Exception:  # noqa: BLE001 - a new process reports it, with the script's line
        return False
    if sets_variable:
        del os.environ[NVML_VARIABLE]
    return is_faithful and threading.active_count() == 1 and not (on_gpu and is_cuda_initialized())


def run_prologue(script: Path) -> bool:
    """Returns False if a library has imported a module that the job's code would have replaced."""
    try:
        prologue = Prologue(script)
    except (SyntaxError, ValueError):
        return True
    earlier_modules = set(sys.modules)
    for statement in prologue.statements:
        exec(statement, {"os": os})  # noqa: S102 - the script's own statement
    folders = [str(folder) for folder in prologue.folders]
    packages = {name.partition(".")[0] for name in sys.modules.keys() - earlier_modules}
    own_modules = [machinery.PathFinder.find_spec(name, folders) for name in packages]
    # The finders for these folders would keep the script from getting `JobCodeLoader`.
    for folder in folders:
        sys.path_importer_cache.pop(folder, None)
    # A folder without `__init__.py` has no origin, and does not replace an installed package.
    return not any(module and module.origin for module in own_modules)


def is_cuda_initialized() -> bool:
    """Whether any library has initialised the driver, which a fork then can't use."""
    if sys.modules["torch"].cuda.is_initialized():
        return True
    try:
        driver = ctypes.CDLL("libcuda.so.1")
    except OSError:
        return False
    status: int = driver.cuDeviceGetCount(ctypes.byref(ctypes.c_int()))
    return status != CUDA_ERROR_NOT_INITIALIZED


def fork_and_wait() -> tuple[int | None, int | None]:
    """Returns the child's wait status and the file that it has handed over, if any. The status is
    None in the child itself.
    """
    server = os.getpid()
    server_end, child_end = socket.socketpair()
    output, child_output = os.pipe()
    child = os.fork()
    if child == 0:
        os.close(output)
        check_output.connect(child_output)
        convoy_native.die_with_parent(server)
        server_end.close()
        Server.connection = child_end
        with open(os.devnull, "rb") as nothing:
            os.dup2(nothing.fileno(), 0)
        randomize_addresses()
        log_folders.watch()
        atexit.register(log_folders.remove)
        return None, None
    os.close(child_output)
    status = Server.relay.relay_until_exit(output, child)
    os.close(output)
    Server.relay.end_process(is_draft(), has_failed=status != 0)
    with server_end, child_end:
        server_end.setblocking(False)
        try:
            _, files, _, _ = socket.recv_fds(server_end, 1, 1)
        except BlockingIOError:
            return status, None
    return status, files[0]


def is_draft() -> bool:
    """Whether the latest round has asked for other values in the spec."""
    parser = argparse.ArgumentParser(add_help=False, allow_abbrev=False)
    parser.add_argument("--report", type=Path)
    report = parser.parse_known_args()[0].report
    try:
        return bool(json.loads(report.read_bytes()).get("needed_keys"))
    except (OSError, ValueError):
        return False


def randomize_addresses() -> None:
    """Gives new objects other addresses than in the other forks. Otherwise the check would miss a
    script that depends on them, as through the order of a set of parameters.
    """
    counts = os.urandom(len(PADDED_BYTES))
    Server.padding = tuple(
        bytes(size) for size, count in zip(PADDED_BYTES, counts, strict=True) for _ in range(count)
    )


def hand_over(results: int) -> NoReturn:
    """Ends this process, which frees its memory, and starts a fresh one with the file `results`."""
    hook_files.uncover()
    if Server.connection is None:
        os.set_inheritable(results, True)
        os.chdir(START_FOLDER)
        words = [*sys.orig_argv, f"--earlier-results={results}"]
        os.execve(sys.executable, words, START_ENVIRONMENT)
    log_folders.remove()
    socket.send_fds(Server.connection, [b"\0"], [results])
    os._exit(0)
