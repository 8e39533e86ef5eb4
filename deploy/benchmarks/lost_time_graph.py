"""The graph job of lost_time.py, whose loaders wait for a file system that stops answering.

A write lease on a file makes other processes wait when they open it; see fcntl(2).
"""

import contextlib
import fcntl
import random
import re
import signal
import struct
import subprocess
import time
import zlib
from datetime import datetime
from pathlib import Path

GLOBAL_BATCH = 32
SIDE = 8
# Well below the 45 s after which Linux breaks a lease.
BLOCKED_SECONDS = 12
# Enough files that one of the next few batches needs one of them.
BLOCKED_FILES = 400
POLL_SECONDS = 0.02
SPEC = """name = "lost"
[data]
format = "images"
train = "train"
test = "test"
image_size = 48
[model]
name = "small_cnn"
[optimizer]
name = "sgd"
learning_rate = 0.001
[training]
epochs = 1
global_batch = {global_batch}
data_shards = 2
[checkpoints]
folder = "checkpoints"
"""


def random_png(generator: random.Random) -> bytes:
    def chunk(kind: bytes, body: bytes) -> bytes:
        checksum = zlib.crc32(kind + body)
        return struct.pack(">I", len(body)) + kind + body + struct.pack(">I", checksum)

    # Eight bits for each of three colours. Each row begins with its filter, 0.
    header = chunk(b"IHDR", struct.pack(">2I5B", SIDE, SIDE, 8, 2, 0, 0, 0))
    rows = b"".join(b"\0" + generator.randbytes(3 * SIDE) for _ in range(SIDE))
    return b"\x89PNG\r\n\x1a\n" + header + chunk(b"IDAT", zlib.compress(rows)) + chunk(b"IEND", b"")


def write_project(project: Path, steps: int) -> None:
    """Each image is used once, so that none comes from a worker's cache."""
    generator = random.Random(0)
    for split, images in [("train", steps * GLOBAL_BATCH), ("test", GLOBAL_BATCH)]:
        for index in range(images):
            folder = project / split / f"class-{index % 2}"
            folder.mkdir(parents=True, exist_ok=True)
            (folder / f"{index}.png").write_bytes(random_png(generator))
    (project / "job.toml").write_text(SPEC.format(global_batch=GLOBAL_BATCH))


def first_log(project: Path) -> Path:
    return project / ".convoy/lost-1/logs/worker-0.log"


def step_ends(project: Path) -> list[float]:
    """When each step ended, which is when the next one began."""
    stamps = re.findall(r"(\S+)Z TRACE step completed", first_log(project).read_text())
    return [datetime.fromisoformat(f"{stamp}+00:00").timestamp() for stamp in stamps]


def block_loaders(project: Path, run: subprocess.Popen[bytes], clean_steps: int) -> float:
    """Blocks some of the images for a while, after the clean steps. Returns when the first worker
    was started.
    """
    while run.poll() is None and not first_log(project).exists():
        time.sleep(POLL_SECONDS)
    started = time.time()
    while run.poll() is None and len(step_ends(project)) <= clean_steps:
        time.sleep(POLL_SECONDS)
    # This signal asks the holder of a lease to give it up.
    signal.signal(signal.SIGIO, signal.SIG_IGN)
    with contextlib.ExitStack() as leases:
        for image in sorted(project.glob("train/*/*.png"))[:BLOCKED_FILES]:
            file = leases.enter_context(image.open("rb"))
            # A file that a loader has open can't be leased.
            with contextlib.suppress(BlockingIOError):
                fcntl.fcntl(file, fcntl.F_SETLEASE, fcntl.F_WRLCK)
        time.sleep(BLOCKED_SECONDS)
    return started
