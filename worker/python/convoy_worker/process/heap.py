"""Tunes glibc's malloc to keep the memory that one training step frees for the next step.

A step frees its activations and gradients, which empties the top of the heap. By default, glibc
returns that memory to the kernel, and the next step then spends a tenth of its time on page faults.
"""

import ctypes

# See mallopt(3).
M_TRIM_THRESHOLD = -1
M_TOP_PAD = -2
M_MMAP_THRESHOLD = -3
# The settings when not retaining. The thresholds are the largest that glibc would choose by itself.
USUAL = {M_TRIM_THRESHOLD: 64 << 20, M_TOP_PAD: 128 << 10, M_MMAP_THRESHOLD: 32 << 20}
# The top padding is larger than a thread's heap, which stops glibc from unmapping empty heaps.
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
