"""Gives a forked data loader process its own offset in each open file that it inherits.

After a fork, both processes share the offset of every open file, so a seek in one disturbs reads in
the other. This module reopens the file descriptors themselves, so it also works for files opened by
C libraries and for deleted files.
"""

import contextlib
import fcntl
import os
import stat

from convoy_worker.process.errors import Code, ScriptError

DESCRIPTORS = "/proc/self/fd"
# The flags to keep when reopening a file. Others, such as O_TMPFILE and O_NOFOLLOW, would make
# reopening fail.
KEPT_FLAGS = os.O_ACCMODE | os.O_APPEND | os.O_DIRECT | os.O_NONBLOCK | os.O_SYNC

# Maps each file descriptor to its offset.
Offsets = dict[int, int]


def read_offsets() -> Offsets:
    """The offsets of the files that this process can read. Write-only files, such as logs, must
    keep sharing theirs, or the processes would overwrite each other's lines.
    """
    offsets = {}
    for descriptor in map(int, os.listdir(DESCRIPTORS)):
        # The descriptor may be closed by now, or may not be seekable.
        with contextlib.suppress(OSError):
            if descriptor > 2 and is_readable_file(descriptor):
                offsets[descriptor] = os.lseek(descriptor, 0, os.SEEK_CUR)
    return offsets


def is_readable_file(descriptor: int) -> bool:
    mode = os.fstat(descriptor).st_mode
    is_write_only = fcntl.fcntl(descriptor, fcntl.F_GETFL) & os.O_ACCMODE == os.O_WRONLY
    return (stat.S_ISREG(mode) or stat.S_ISBLK(mode)) and not is_write_only


class InheritedFiles:
    def __init__(self, at_fork: Offsets) -> None:
        """Reopens the files at the offsets `at_fork`. Buffered readers rely on those offsets, and
        the parent may have moved the shared ones since the fork.
        """
        # For each file that could not be reopened: its offset, and the reason for the failure.
        self.shared: dict[int, tuple[int, str | None]] = {}
        for descriptor, offset in read_offsets().items():
            try:
                reopen(descriptor, at_fork.get(descriptor, offset))
            except OSError as error:
                self.shared[descriptor] = offset, error.strerror

    def require_unshared(self) -> None:
        """Fails if the offset has moved in a file that could not be reopened. Sharing an offset is
        harmless until some process moves it, so a loader calls this after each batch.
        """
        for descriptor, (offset, reason) in self.shared.items():
            with contextlib.suppress(OSError):
                if os.lseek(descriptor, 0, os.SEEK_CUR) != offset:
                    name = os.readlink(f"{DESCRIPTORS}/{descriptor}")
                    raise ScriptError(
                        f"the data loader processes share one file offset in {name}, so their "
                        "reads interfere",
                        cause=f"they could not reopen the file: {reason}",
                        hint="keep the file readable, or read it with os.pread() or mmap",
                        code=Code.INVALID_DATA,
                    )


def reopen(descriptor: int, offset: int) -> None:
    flags = fcntl.fcntl(descriptor, fcntl.F_GETFL) & KEPT_FLAGS
    own = os.open(f"{DESCRIPTORS}/{descriptor}", flags)
    try:
        os.lseek(own, offset, os.SEEK_SET)
        os.dup2(own, descriptor, inheritable=os.get_inheritable(descriptor))
    finally:
        os.close(own)
