"""Files in memory. A Python that was built for an old glibc, as conda's is, has no `os.memfd_create`."""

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
