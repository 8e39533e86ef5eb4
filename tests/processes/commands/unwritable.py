"""Makes the observer's writes fail, as a full /dev/shm does, and waits for its report to go."""

import os
import sys
import time
from collections.abc import Callable

import torch  # noqa: F401 (this starts the observer)


def wait_until(condition: Callable[[], bool]) -> None:
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.1)


def fail(*_arguments: object) -> None:
    raise OSError("no space left on device")


observer = sys.modules["convoy_observer"]
report = os.path.join(os.path.dirname(observer.install.__code__.co_filename), f"{os.getpid()}.json")
wait_until(lambda: os.path.exists(report))
observer.Observer.write = fail
wait_until(lambda: not os.path.exists(report))
print("withdrawn")
