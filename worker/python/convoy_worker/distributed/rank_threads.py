"""The threads that run a worker's ranks, one per rank. They act as coroutines: only one runs at a
time, and a rank pauses its thread while it waits for the others in a collective.

The threads are reused for later steps, because OpenMP and oneDNN keep per-thread caches.
"""

import _thread
import functools
import queue
from collections.abc import Callable
from typing import Any

from convoy_worker.distributed.thread_settings import ThreadSettings


class RankThread:
    def __init__(self) -> None:
        # Messages to the thread: a function to start, or None to resume the current one.
        self.orders: queue.SimpleQueue[Callable[[], Any] | None] = queue.SimpleQueue()
        # The thread puts an item here whenever it pauses or finishes.
        self.pauses: queue.SimpleQueue[None] = queue.SimpleQueue()
        self.is_working = False
        self.result: Any = None
        self.error: BaseException | None = None
        # Use `_thread`, because without the stack frames of `threading`, an idle thread does not
        # appear in `convoy stack`.
        _thread.start_new_thread(self.serve, ())

    def start(self, work: Callable[[], Any]) -> None:
        """Runs `work` with the calling thread's settings, until it pauses or ends."""
        self.is_working = True
        self.orders.put(functools.partial(ThreadSettings().run, work))
        self.pauses.get()

    def resume(self) -> None:
        """Continues the work until it pauses again or ends."""
        self.orders.put(None)
        self.pauses.get()

    def pause(self) -> None:
        """Called on this thread, by the running work. Blocks until `resume` is called."""
        self.pauses.put(None)
        self.orders.get()

    def take_result(self) -> Any:
        """Returns the result of the finished work, or raises its exception."""
        result = self.result
        error = self.error
        self.result = None
        self.error = None
        if error:
            raise error
        return result

    def serve(self) -> None:
        while True:
            self.run(self.orders.get())
            self.is_working = False
            self.pauses.put(None)

    def run(self, work: Callable[[], Any] | None) -> None:
        try:
            self.result = work() if work else None
        except BaseException as error:  # noqa: BLE001 - `take_result` raises it
            self.error = error


THREADS: list[RankThread] = []


def idle_threads(count: int) -> list[RankThread]:
    while len(THREADS) < count:
        THREADS.append(RankThread())
    return THREADS[:count]
