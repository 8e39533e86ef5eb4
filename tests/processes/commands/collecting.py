"""Takes the observer's sample at moments when the garbage collector is about to free thread-local
storage, which needs the same lock as the list of all threads.
"""

import gc
import sys
import threading

import torch  # noqa: F401 (this starts the observer)

observer = sys.modules["convoy_observer"]
for allocations in range(1, 30):
    gc.collect(0)
    cycle = [threading.local()]
    cycle.append(cycle)
    del cycle
    gc.set_threshold(allocations)
    observer.format_stacks()
    gc.set_threshold(700)
print("sampled")
