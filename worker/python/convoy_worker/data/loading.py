"""Prefetches the batches of a script's dataset in forked loader processes.

Unlike a DataLoader's workers, these processes accept any request at any time. They therefore keep
running when the job's workers change and this worker is given different samples.

`Loader.submit` sends a `Request` to one process, and returns a `Batch` without waiting. The process
writes the batch, or the error that loading raised, to an in-memory file, and sends back the file's
descriptor. Calling the `Batch` reads that file. Raw samples travel the other way in such a file.

CUDA can't be used after a fork. If a batch turns out to need it, the worker loads that batch
itself, and all later ones of the same split.
"""

import contextlib
import faulthandler
import functools
import itertools
import multiprocessing.util
import os
import signal
import socket
import struct
import threading
from collections import deque
from collections.abc import Callable
from multiprocessing.connection import Connection
from time import monotonic_ns
from typing import Any, NamedTuple, NoReturn

import convoy_native
import torch

from convoy_worker.data.batch_file import KeptRows, read_batch, read_kept_rows, write_batch
from convoy_worker.data.open_files import InheritedFiles, Offsets, read_offsets
from convoy_worker.data.raw_file import RawFile
from convoy_worker.process.errors import Code, ConvoyError, NodeError, Place, classify
from convoy_worker.process.known_errors import FORKED_CUDA_ERROR
from convoy_worker.process.lifecycle import SHUTDOWN_SIGNALS
from convoy_worker.process.memfd import memfd_create

# Limits the stack trace quoted from a crashed loader. Its innermost calls come first, so they fit.
MAX_CRASH_LOG_BYTES = 2000
# A loader's reply is the nanoseconds that the batch took, and whether it failed because it needs
# the GPU. It carries the descriptor of the batch's file.
REPLY = struct.Struct("Q?")
# A descriptor can be sent only together with some bytes.
RAW_FILE_MESSAGE = b"r"


class Request(NamedTuple):
    """Describes one batch to load."""

    is_training: bool
    epoch: int
    indexes: list[int]
    # The positions in `indexes` that the batch keeps; by default all. Only diagnostics set this.
    rows: list[int] | None = None
    # A nonzero value gives the batch different random numbers than it gets in training.
    variant: int = 0
    # The batch's position in a custom sampler's order. It is part of the seed, so that a sample
    # that is drawn twice gets different random numbers.
    position: int | None = None
    # The keys to pass to the dataset instead of `indexes`, if a sampler's keys are not integers.
    keys: list[Any] | None = None
    # With `python.decode`, the raw samples of `indexes`.
    raw: RawFile | None = None
    # The number of samples that the batch must have even if `decode` drops some.
    size: int | None = None


class Batch:
    """A batch that is being loaded. Each call waits for it and returns a new copy, since a step may
    change it and then run again.
    """

    def __init__(self, request: Request, wait: Callable[["Batch"], None]) -> None:
        """`wait` is called until `file` is set, since it may receive an earlier batch instead, or
        replace itself.
        """
        self.request, self.wait = request, wait
        # The descriptor of the batch's file (see `batch_file`). It is set from outside, by
        # `LoaderProcess.receive` or `load_here`, once the batch is loaded.
        self.file: int | None = None
        # The function with which `__del__` closes the file. Closing frees the file's memory, which
        # takes tens of milliseconds. So that a step does not wait for that, `Runner.submit` sets
        # this attribute to `ReadAhead.close_later`, which closes the file on a background thread.
        self.close: Callable[[int], None] = os.close

    def __call__(self) -> Any:
        batch = read_batch(self.loaded_file())
        if isinstance(batch, ConvoyError):
            raise batch
        return batch

    def kept_rows(self) -> KeptRows | None:
        """Waits for the batch. None if it has no raw samples, or if calling it would raise."""
        return read_kept_rows(self.loaded_file())

    def loaded_file(self) -> int:
        while self.file is None:
            convoy_native.set_waiting_for_batch(True)
            try:
                self.wait(self)
            finally:
                convoy_native.set_waiting_for_batch(False)
        return self.file

    def __del__(self) -> None:
        if self.file is not None:
            self.close(self.file)


class Loader:
    """Distributes requests over the loader processes. With no processes, a batch is loaded in this
    process when it is needed.
    """

    def __init__(self, load: Callable[[Request], Any], processes: int) -> None:
        self.load = functools.partial(load_noting_samples, load)
        self.processes = [LoaderProcess(self.load) for _ in range(processes)]
        self.turns = itertools.cycle(self.processes)

    def nanoseconds_per_batch(self) -> int:
        """The time that the processes together need per training batch; 0 without processes. It is
        used to find slow workers.
        """
        if not self.processes:
            return 0
        mean = sum(process.training_batch_ns for process in self.processes) // len(self.processes)
        # One process needs `mean` for a batch. They work in parallel, so n of them deliver n
        # batches in that time.
        return mean // len(self.processes)

    def submit(self, request: Request) -> Batch:
        process = next(self.turns, None)
        if process:
            return process.submit(request)
        return Batch(request, functools.partial(load_here, self.load))


def load_here(load: Callable[[Request], Any], batch: Batch) -> None:
    batch.file = write_batch(load(batch.request))


class WrongThread(Exception):
    """Makes `ReadAhead` leave a batch to the thread that trains."""


def load_noting_samples(load: Callable[[Request], Any], request: Request) -> Any:
    """Loads a batch, and meanwhile records its samples for `convoy stack` to show."""
    samples = convoy_native.list_samples(request.is_training, request.indexes)
    previous = convoy_native.set_activity(f"loading {samples}")
    try:
        return load(request)
    finally:
        convoy_native.set_activity(previous)


class LoaderProcess:
    """Forks one loader process, which runs `serve`, and is the worker's end of its socket."""

    # Limits the requests in flight, because the process blocks once a few hundred unread replies
    # fill its socket.
    MAX_PENDING = 128

    def __init__(self, load: Callable[[Request], Any]) -> None:
        self.load = load
        self.training_thread = threading.get_ident()
        # The values of `Request.is_training` for which a batch has needed the GPU.
        self.gpu_splits: set[bool] = set()
        self.replies, child_socket = socket.socketpair()
        self.replies.setblocking(True)
        parent = os.getpid()
        # The child reopens the inherited files at these offsets; see `open_files`.
        offsets = read_offsets()
        # Lets `convoy stack` show the child's stack.
        stacks = convoy_native.StackChannel()
        # If the child crashes, `faulthandler` writes its stack here, for `report_exit` to quote.
        self.crash_log = memfd_create("convoy-crash-log")
        self.pid = os.fork()
        if self.pid == 0:
            faulthandler.enable(self.crash_log, all_threads=False)
            serve(load, child_socket, parent, offsets, stacks)
        stacks.register()
        child_socket.close()
        # The same socket as `replies`, wrapped so that it sends pickled objects.
        self.requests = Connection(os.dup(self.replies.fileno()))
        # The batches that were requested but not yet received. Replies arrive in this order.
        self.pending: deque[Batch] = deque()
        # How long the latest training batch took to load.
        self.training_batch_ns = 0
        # A lock is needed because the read-ahead thread also receives batches.
        self.receiving = threading.Lock()
        # A failure is permanent: once a reply is lost, later replies would be matched to the wrong
        # batches.
        self.failure: NodeError | None = None

    def submit(self, request: Request) -> Batch:
        if request.is_training in self.gpu_splits:
            return Batch(request, self.load_in_worker)
        if len(self.pending) >= self.MAX_PENDING:
            self.wait_for(self.pending[0])
        # If the process is gone, `receive` reports that with the batch that it was loading.
        with contextlib.suppress(ConnectionError):
            self.send(request)
        batch = Batch(request, self.wait_for)
        self.pending.append(batch)
        return batch

    def load_in_worker(self, batch: Batch) -> None:
        """Loads a batch that needs the GPU, to the same bits as the process would."""
        # Loading seeds the global generators, which a step may be using.
        if threading.get_ident() != self.training_thread:
            raise WrongThread
        threads = torch.get_num_threads()
        torch.set_num_threads(1)
        try:
            load_here(self.load, batch)
        finally:
            torch.set_num_threads(threads)

    def send(self, request: Request) -> None:
        """The counterpart of `receive_request`."""
        raw = request.raw
        self.requests.send((request._replace(raw=None), raw.samples if raw else None))
        if raw:
            socket.send_fds(self.replies, [RAW_FILE_MESSAGE], [raw.descriptor])

    def wait_for(self, batch: Batch) -> None:
        """Receives the next reply, unless that for `batch` has already arrived."""
        with self.receiving:
            if batch not in self.pending:
                return
            if self.failure is None:
                try:
                    return self.receive()
                except NodeError as error:
                    self.failure = error
            raise self.failure

    def receive(self) -> None:
        """Waits for the oldest pending batch."""
        try:
            message, files, _, _ = socket.recv_fds(self.replies, REPLY.size, 1)
        except ConnectionError:
            self.report_exit()
        if not message:
            self.report_exit()
        if not files:
            raise NodeError(
                "the worker has too many open files to receive a batch",
                hint="raise `ulimit -n`",
                code=Code.MACHINE_RESOURCES,
            )
        nanoseconds, needs_gpu = REPLY.unpack(message)
        batch = self.pending.popleft()
        if needs_gpu:
            os.close(files[0])
            self.gpu_splits.add(batch.request.is_training)
            batch.wait = self.load_in_worker
            return
        if batch.request.is_training:
            self.training_batch_ns = nanoseconds
        batch.file = files[0]

    def report_exit(self) -> NoReturn:
        code = os.waitstatus_to_exitcode(os.waitpid(self.pid, 0)[1])
        how = f"was killed by signal {-code}" if code < 0 else f"exited with code {code}"
        request = self.pending[0].request
        samples = convoy_native.list_samples(request.is_training, request.indexes)
        message = f"the data loader process (pid {self.pid}) {how} while loading {samples}"
        if stack := os.pread(self.crash_log, MAX_CRASH_LOG_BYTES, 0):
            raise NodeError(message, place=Place(trace=stack.decode(errors="replace").rstrip()))
        raise NodeError(message, hint="if it ran out of memory, lower training.data_threads")


def serve(
    load: Callable[[Request], Any],
    replies: socket.socket,
    parent: int,
    offsets: Offsets,
    stacks: convoy_native.StackChannel,
) -> NoReturn:
    """The main loop of a loader process."""
    try:
        convoy_native.die_with_parent(parent)
        end_children_with_this_process()
        stacks.serve()
        # Ignore shutdown signals, because the worker may need more batches before it can stop.
        for number in SHUTDOWN_SIGNALS:
            signal.signal(number, lambda *_: None)
        torch.set_num_threads(1)
        inherited = InheritedFiles(offsets)
        # As in a DataLoader's processes, the proxies of a Manager get connections of their own.
        multiprocessing.util._run_after_forkers()  # type: ignore[attr-defined]
        replies.setblocking(True)
        requests = Connection(os.dup(replies.fileno()))
        while True:
            request = receive_request(requests, replies)
            started = monotonic_ns()
            needs_gpu = False
            try:
                try:
                    file = write_batch(load(request))
                finally:
                    # Fails if a file offset that is still shared with other processes has moved.
                    # That can cause wrong data or an exception, so check after both outcomes. This
                    # error then replaces the batch or the exception, since it names the cause.
                    inherited.require_unshared()
            except BaseException as error:  # noqa: BLE001 - the worker raises it
                failure = classify(error)
                # The text includes the traceback, and so an exception that another has wrapped.
                needs_gpu = bool(FORKED_CUDA_ERROR.search(str(failure)))
                file = write_batch(failure)
            socket.send_fds(replies, [REPLY.pack(monotonic_ns() - started, needs_gpu)], [file])
            os.close(file)
    finally:
        os._exit(1)


def receive_request(requests: Connection, same_socket: socket.socket) -> Request:
    request: Request
    request, raw_samples = requests.recv()
    if raw_samples is None:
        return request
    _, [descriptor], _, _ = socket.recv_fds(same_socket, len(RAW_FILE_MESSAGE), 1)
    return request._replace(raw=RawFile(descriptor, raw_samples))


def end_children_with_this_process() -> None:
    """Makes the loader's child processes die with it. Loaders end by being killed, so nothing else
    would stop a pool that the dataset has forked.
    """
    loader = os.getpid()
    main_thread = threading.get_ident()

    def after_fork() -> None:
        # Do this only for forks by the main thread. Linux sends the death signal when the forking
        # thread ends, and other threads may end early.
        if os.getppid() == loader and threading.get_ident() == main_thread:
            convoy_native.die_with_parent(loader)

    os.register_at_fork(after_in_child=after_fork)
