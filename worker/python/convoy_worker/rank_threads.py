"""The threads on which a worker's ranks wait for each other. Only one thread runs at a time.

They are kept for later steps, since OpenMP and oneDNN have their caches in each thread.
"""

import _thread
import queue
from collections.abc import Callable
from typing import Any


class RankThread:
    def __init__(self) -> None:
        # The next work, or None to continue the current one.
        self.orders: queue.SimpleQueue[Callable[[], Any] | None] = queue.SimpleQueue()
        self.pauses: queue.SimpleQueue[None] = queue.SimpleQueue()
        self.is_working = False
        self.result: Any = None
        self.error: BaseException | None = None
        # Without the frames of `threading`, it appears in `convoy stack` only while it works.
        _thread.start_new_thread(self.serve, ())

    def start(self, work: Callable[[], Any]) -> None:
        """Runs `work` until it pauses or ends."""
        self.is_working = True
        self.orders.put(work)
        self.pauses.get()

    def resume(self) -> None:
        """Continues the work until it pauses again or ends."""
        self.orders.put(None)
        self.pauses.get()

    def pause(self) -> None:
        """Called by the work."""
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
