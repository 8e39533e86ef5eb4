"""Keeps the memory that a step has freed for the next step.

A rank drops its gradients last, which empties the top of glibc's heap. By default that goes back to
the kernel, and a tenth of the next step is then spent on page faults.
"""

import ctypes

# See mallopt(3).
M_TRIM_THRESHOLD = -1
M_TOP_PAD = -2
M_MMAP_THRESHOLD = -3
# Where glibc's own adjustment of its thresholds ends.
USUAL = {M_TRIM_THRESHOLD: 64 << 20, M_TOP_PAD: 128 << 10, M_MMAP_THRESHOLD: 32 << 20}
# The padding exceeds the heap of a thread, which keeps empty ones mapped.
RETAINING = USUAL | {M_TRIM_THRESHOLD: 2**31 - 1, M_TOP_PAD: 128 << 20}


class Heap:
    def __init__(self) -> None:
        self.is_retaining = False

    def set_retaining(self, is_retaining: bool) -> None:
        if is_retaining == self.is_retaining:
            return
        self.is_retaining = is_retaining
        libc = ctypes.CDLL(None)
        for parameter, value in (RETAINING if is_retaining else USUAL).items():
            libc.mallopt(parameter, value)
        libc.malloc_trim(0)
