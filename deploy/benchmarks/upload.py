"""Compares `convoy submit` of many small files to one node with `rsync --fsync` to a daemon.

    python3 deploy/benchmarks/upload.py PROGRAMS SCRATCH

Everything runs on loopback, in a temporary folder that needs room for the files twice.
"""

import argparse
import os
import random
import shutil
import socket
import statistics
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

CLASSES = 100
START_TIMEOUT_S = 60
# The job is submitted with two workers to a node with one slot. It therefore never starts, so the
# files need not be real images.
SPEC = """name = "upload"
[model]
name = "small_cnn"
[data]
format = "images"
train = "photos"
[training]
epochs = 1
global_batch = 32
[optimizer]
name = "sgd"
learning_rate = 0.1
[checkpoints]
folder = "checkpoints"
"""


def write_files(folder: Path, files: int, file_bytes: int) -> None:
    generator = random.Random(0)
    for number in range(files):
        path = folder / f"class{number % CLASSES}" / f"{number}.jpg"
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_bytes(generator.randbytes(file_bytes))


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as server:
        return int(server.getsockname()[1])


@contextmanager
def running(command: list[str], folder: Path) -> Iterator[int]:
    quiet = subprocess.DEVNULL
    process = subprocess.Popen(command, cwd=folder, stdin=quiet, stdout=quiet, stderr=quiet)
    try:
        yield process.pid
    finally:
        process.kill()
        process.wait()


def wait_for(command: list[str], word: bytes) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while word not in subprocess.run(command, capture_output=True, check=False).stdout:
        if time.monotonic() > deadline:
            raise SystemExit(f"{' '.join(command)} never printed {word!r}")
        time.sleep(0.1)


def timed(command: list[str], folder: Path) -> tuple[float, float]:
    """Flushes pending disk writes, runs the command, and returns its seconds and peak megabytes."""
    os.sync()
    report = folder / "time.txt"
    environment = {**os.environ, "CONVOY_CACHE": str(folder / "cache")}
    measured = ["time", "-f", "%e %M", "-o", str(report), *command]
    subprocess.run(measured, cwd=folder, env=environment, stdout=subprocess.DEVNULL, check=True)
    seconds, kibibytes = map(float, report.read_text().split())
    return seconds, kibibytes * 1024 / 1e6


def peak_megabytes(pid: int) -> float:
    lines = Path(f"/proc/{pid}/status").read_text().splitlines()
    return next(int(line.split()[1]) for line in lines if line.startswith("VmHWM")) * 1024 / 1e6


def convoy_round(programs: Path, folder: Path) -> dict[str, float]:
    """Submits twice. The first submit finds an empty node, and no file digests in its own cache."""
    node = folder / "node"
    node.mkdir()
    listen = f"127.0.0.1:{free_port()}"
    cluster = ["--coordinator", f"http://{listen}"]
    (node / "c.toml").write_text(f'id = 1\nlisten = "{listen}"\ndata_dir = "log"\n')
    coordinator = [str(programs / "convoy-coordinator"), "--config", "c.toml", "--create-cluster"]
    agent = [str(programs / "convoy-agent"), *cluster, "--node-id", "a", "--slots", "1"]
    submit = [str(programs / "convoy"), "submit", "job.toml", "--workers", "2", *cluster]
    with ExitStack() as stack:
        coordinator_pid = stack.enter_context(running(coordinator, node))
        agent_pid = stack.enter_context(running([*agent, "--work-dir", ".", "--untried"], node))
        wait_for([str(programs / "convoy"), "nodes", *cluster], b"alive")
        # Each is (seconds, peak megabytes).
        first, second = timed(submit, folder), timed(submit, folder)
        figures = {
            "convoy submit, s": first[0],
            "second submit, s": second[0],
            "convoy, MB": max(first[1], second[1]),
            "agent, MB": peak_megabytes(agent_pid),
            "coordinator, MB": peak_megabytes(coordinator_pid),
        }
    for made in (node, folder / "cache"):
        shutil.rmtree(made)
    return figures


def rsync_round(folder: Path) -> dict[str, float]:
    copy, port = folder / "copy", free_port()
    copy.mkdir()
    owner = "uid = 0\ngid = 0\n" if os.geteuid() == 0 else ""
    module = f"use chroot = no\n{owner}[copy]\npath = {copy}\nread only = no\n"
    (folder / "rsyncd.conf").write_text(module)
    daemon = ["rsync", "--daemon", "--no-detach", "--address=127.0.0.1", f"--port={port}"]
    with running([*daemon, "--config=rsyncd.conf"], folder):
        address = f"rsync://127.0.0.1:{port}/"
        wait_for(["rsync", address], b"copy")
        seconds, _ = timed(["rsync", "-r", "--fsync", "photos", f"{address}copy/"], folder)
    shutil.rmtree(copy)
    return {"rsync --fsync, s": seconds}


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "programs",
        type=Path,
        help="folder that contains convoy, convoy-agent and convoy-coordinator",
    )
    parser.add_argument("scratch", type=Path, help="folder on the disk to be measured")
    parser.add_argument("--files", type=int, default=100_000)
    parser.add_argument("--file-bytes", type=int, default=40_000)
    parser.add_argument("--rounds", type=int, default=3)
    arguments = parser.parse_args()
    programs = arguments.programs.resolve()
    with tempfile.TemporaryDirectory(dir=arguments.scratch.resolve()) as name:
        folder = Path(name)
        write_files(folder / "photos", arguments.files, arguments.file_bytes)
        (folder / "job.toml").write_text(SPEC)
        rounds = [
            convoy_round(programs, folder) | rsync_round(folder) for _ in range(arguments.rounds)
        ]
    for figure in rounds[0]:
        values = [one[figure] for one in rounds]
        each = ", ".join(f"{value:.1f}" for value in values)
        print(f"{figure:20} {statistics.median(values):8.1f}   ({each})")


if __name__ == "__main__":
    main()
