"""Shows each line of a script's output once, although a check starts the script several times.

What the script prints while it is imported appears at once, since it may be a long download. The
rest is held back until its process ends, and is dropped if its spec was only a draft.
"""

import contextlib
import os
import re
import select
import sys

# A process writes this to end its import.
IMPORT_END = b"\0convoy: imported\0\n"
PIECE_END = re.compile(rb"(?<=\n)|(?=\r)")
# A progress bar differs between processes only by its times.
PROGRESS_BAR = re.compile(rb" {0,2}\d{1,3}%\|")
# The interval at which the end of a process is noticed, if its children still have the pipe.
POLL_SECONDS = 0.1
READ_BYTES = 1 << 16
MAX_HELD_PIECES = 100_000


class Relay:
    """Runs in the server."""

    # Whether this process's output goes to a relay.
    is_connected = False

    def __init__(self) -> None:
        # What the earlier processes have shown.
        self.shown: set[bytes] = set()
        self.begin_process()

    def begin_process(self) -> None:
        self.showing: set[bytes] = set()
        self.unfinished = b""
        self.held: list[bytes] | None = None

    def relay_until_exit(self, pipe: int, child: int) -> int:
        """Returns the child's wait status."""
        os.set_blocking(pipe, False)
        while True:
            select.select([pipe], [], [], POLL_SECONDS)
            ended, status = os.waitpid(child, os.WNOHANG)
            is_open = self.read_available(pipe)
            if ended:
                return status
            if not is_open:
                return os.waitpid(child, 0)[1]

    def read_available(self, pipe: int) -> bool:
        """Returns False at the end of the output."""
        with contextlib.suppress(BlockingIOError):
            while content := os.read(pipe, READ_BYTES):
                *pieces, self.unfinished = PIECE_END.split(self.unfinished + content)
                for piece in pieces:
                    self.receive(piece)
            return False
        return True

    def receive(self, piece: bytes) -> None:
        if piece.endswith(IMPORT_END):
            self.receive(piece.removesuffix(IMPORT_END))
            self.held = self.held or []
        elif self.held is not None and len(self.held) < MAX_HELD_PIECES:
            self.held.append(piece)
        else:
            self.show(piece)

    def show(self, piece: bytes) -> None:
        bar = PROGRESS_BAR.search(piece)
        key = piece[: bar.start()] if bar else piece
        if key not in self.shown:
            self.showing.add(key)
            sys.stderr.buffer.write(piece)
            sys.stderr.buffer.flush()

    def end_process(self, is_draft: bool, has_failed: bool) -> None:
        self.receive(self.unfinished)
        held = self.held or []
        if has_failed:
            # A traceback needs all its lines.
            self.shown.clear()
        else:
            # The check repeats its steps.
            held = [] if is_draft else list(dict.fromkeys(held))
        for piece in held:
            self.show(piece)
        self.shown |= self.showing
        self.begin_process()


def connect(pipe: int) -> None:
    """Sends this process's output to the relay at the other end."""
    os.dup2(pipe, 1)
    os.dup2(pipe, 2)
    os.close(pipe)
    Relay.is_connected = True


def end_import() -> None:
    if Relay.is_connected:
        os.write(2, IMPORT_END)
