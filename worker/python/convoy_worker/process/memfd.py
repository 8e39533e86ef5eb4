"""Creates anonymous in-memory files by calling libc directly. `os.memfd_create` is missing from
Pythons that were built against an old glibc, such as conda's.
"""

import ctypes
import os

MFD_CLOEXEC = 1
LIBC = ctypes.CDLL(None, use_errno=True)


def memfd_create(name: str, flags: int = MFD_CLOEXEC) -> int:
    descriptor: int = LIBC.memfd_create(name.encode(), flags)
    if descriptor < 0:
        number = ctypes.get_errno()
        raise OSError(number, os.strerror(number))
    return descriptor
