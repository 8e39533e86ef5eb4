"""Prepares the next batches on a background thread while the current ones are being computed.

With a GPU, the thread reads a batch into pinned memory and uploads it on a second CUDA stream.
"""

import _thread
import contextlib
import functools
import os
import queue
import threading
from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

from convoy_worker.data.datasets import BatchSource, map_leaves, to_device


class PreparedBatch:
    def __init__(self) -> None:
        # `ReadAhead.prepare` fills in these fields on its thread. This stays False if it fails.
        self.is_valid = False
        self.value: Any = None
        # The CUDA event that follows the upload.
        self.uploaded: Any = None
        # Held until the thread is done with this batch.
        self.in_progress = threading.Lock()
        self.in_progress.acquire()


class ReadAhead:
    """`start` prepares a batch in the background, and a later `fetch` of the same source takes it.
    `start` is optional, and a prepared batch is used only once: any other `fetch` reads it anew.
    """

    def __init__(self, device: torch.device) -> None:
        """This starts a thread, so create it only after the loader processes are forked."""
        self.device = device
        self.on_gpu: bool = device.type != "cpu"
        if self.on_gpu:
            self.compute_stream = torch.cuda.current_stream()
            self.upload_stream = torch.cuda.Stream()
        self.prepared: dict[BatchSource, PreparedBatch] = {}
        # How many batches are fetched together. With ranks, those are all of a step's.
        self.batches_at_once = 1
        self.tasks: queue.SimpleQueue[Callable[[], None]] = queue.SimpleQueue()
        # Use `_thread`, because without the stack frames of `threading`, an idle thread does not
        # appear in `convoy stack`.
        _thread.start_new_thread(self.run_tasks, ())

    def start(self, source: BatchSource) -> None:
        """`source` must be safe to call from another thread."""
        if source in self.prepared:
            return
        # Keep the batches that are about to be fetched, and as many after them.
        while len(self.prepared) >= 2 * self.batches_at_once:
            # Drop the oldest batch. It was never fetched, because the job's workers have changed
            # since.
            del self.prepared[next(iter(self.prepared))]
        batch = self.prepared[source] = PreparedBatch()
        self.tasks.put(functools.partial(self.prepare, source, batch))

    def close_later(self, file: int) -> None:
        """Closes `file` on the background thread. This is safe to call from `__del__`."""
        self.tasks.put(lambda: os.close(file))

    def fetch(self, source: BatchSource) -> Any:
        """A new copy of the batch on the device. Reads it now unless it was prepared."""
        batch = self.prepared.pop(source, None)
        if batch is not None:
            # This waits until the background thread is done with the batch.
            batch.in_progress.acquire()
        if batch is None or not batch.is_valid:
            return to_device(source(), self.device) if self.on_gpu else source()
        if not self.on_gpu:
            return batch.value
        self.compute_stream.wait_event(batch.uploaded)
        # Only tensors were uploaded, so other objects with a `to` method still have to be moved.
        return to_device(batch.value, self.device)

    def run_tasks(self) -> None:
        while True:
            # If a batch fails, `fetch` reads it again and raises the error.
            with contextlib.suppress(BaseException):
                self.tasks.get()()

    def prepare(self, source: BatchSource, batch: PreparedBatch) -> None:
        try:
            batch.value = source()
            if self.on_gpu:
                with torch.cuda.stream(self.upload_stream):
                    batch.value = map_leaves(batch.value, self.upload)
                batch.uploaded = self.upload_stream.record_event()
            batch.is_valid = True
        finally:
            batch.in_progress.release()

    def upload(self, value: Any) -> Any:
        if not isinstance(value, Tensor):
            return value
        uploaded = value.to(self.device, non_blocking=True)
        # Without this, the next upload could reuse the tensor's memory while kernels still read it.
        uploaded.record_stream(self.compute_stream)
        return uploaded
