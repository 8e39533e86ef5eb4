"""Measures what matters on spot machines, over slow connections to the S3 server in
AWS_ENDPOINT_URL.

Convoy's programs must be on the PATH.

checkpoint: the time to upload and to download a checkpoint of 1 GB. pause: how long training pauses
for a checkpoint of 1 GB. shard: the time to download a tar shard of 600 MB. losses: the work lost
when a job's only machine is preempted, five times with notice and five without.
"""

import argparse
import contextlib
import http.server
import io
import json
import os
import random
import re
import shutil
import signal
import statistics
import subprocess
import tarfile
import tempfile
import threading
import time
import uuid
from collections.abc import Callable
from pathlib import Path

import boto3
from PIL import Image
from relay import Relay

BUCKET = "spot"
CONNECTION_BYTES_PER_SECOND = 10e6
# A transfer counts as started after this many bytes. Requests for listings and job records move
# less.
FIRST_BYTES = 1e6
NOTICE_S = 30
INTERVAL_S = 6
INTERVAL = f"every_minutes = {INTERVAL_S / 60}"
LOSSES = 5
RUN = "run job.toml --workers 1 --resume-or-start --summary summary.json"


class Metadata(http.server.BaseHTTPRequestHandler):
    """Answers like GCP's metadata service."""

    is_preempted = False

    def do_GET(self) -> None:
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"TRUE" if self.is_preempted else b"FALSE")

    def log_message(self, format: str, *args: object) -> None:
        pass


class Machine:
    """Simulates a fresh machine: a folder with nothing but the job's spec and script."""

    def __init__(self, parent: Path, relay: Relay, spec: str) -> None:
        self.folder = Path(tempfile.mkdtemp(dir=parent))
        self.step_log = self.folder.with_suffix(".steps")
        self.log = self.folder.with_suffix(".log")
        self.step_log.touch()
        (self.folder / "job.toml").write_text(spec)
        shutil.copy(Path(__file__).with_name("spot_script.py"), self.folder)
        self.environment = {
            **os.environ,
            "AWS_ENDPOINT_URL": relay.url,
            "STEP_LOG": str(self.step_log),
            "CONVOY_CACHE": f"{self.folder}.cache",
        }

    def start(self, arguments: str) -> subprocess.Popen[bytes]:
        with self.log.open("a") as log:
            return subprocess.Popen(
                ["convoy", *arguments.split()],
                cwd=self.folder,
                env=self.environment,
                stdout=log,
                stderr=log,
            )

    def wait_for(self, process: subprocess.Popen[bytes], condition: Callable[[], bool]) -> float:
        """Returns the time at which the condition became true."""
        while not condition():
            if process.poll() is not None and not condition():
                raise RuntimeError(f"convoy ended too soon:\n{self.log.read_text()}")
            time.sleep(0.02)
        return time.monotonic()

    def finish(self, process: subprocess.Popen[bytes]) -> None:
        if process.wait() != 0:
            raise RuntimeError(f"convoy failed:\n{self.log.read_text()}")

    def transfer_seconds(
        self, arguments: str, moved_bytes: Callable[[], int], size: float
    ) -> float:
        """Runs a command, and returns the time from the first to the last bytes of its transfer."""
        before = moved_bytes()
        process = self.start(arguments)
        began = self.wait_for(process, lambda: moved_bytes() >= before + FIRST_BYTES)
        ended = self.wait_for(process, lambda: moved_bytes() >= before + size)
        self.finish(process)
        return ended - began

    def step_times(self) -> dict[int, float]:
        """When each step was completed, by the number of completed steps."""
        lines = (line.split() for line in self.step_log.read_text().splitlines())
        return {int(step) + 1: float(seconds) for step, seconds in lines}

    def weights(self) -> str:
        return json.loads((self.folder / "summary.json").read_text())["weights_sha256"]


def script_spec(address: str, steps: int, megabytes: int, interval: str = "") -> str:
    return f"""
name = "spot"
python.script = "spot_script.py"
python.parameters = {{ samples = {8 * steps}, megabytes = {megabytes} }}
training = {{ epochs = 1, global_batch = 8, data_shards = 1 }}
[checkpoints]
folder = "{address}"
{interval}
"""


def new_address() -> str:
    return f"s3://{BUCKET}/{uuid.uuid4().hex}"


def measure_checkpoint(folder: Path, relay: Relay) -> None:
    address = new_address()
    machine = Machine(folder, relay, script_spec(address, steps=2, megabytes=1_000))
    print(f"up: {machine.transfer_seconds(RUN, lambda: relay.request_bytes, 1e9):.1f} s")
    seconds = machine.transfer_seconds(f"fetch {address}/spot-1", lambda: relay.response_bytes, 1e9)
    print(f"down: {seconds:.1f} s")


def measure_pause(folder: Path, relay: Relay) -> None:
    machine = Machine(
        folder, relay, script_spec("checkpoints", steps=300, megabytes=1_000, interval=INTERVAL)
    )
    machine.finish(machine.start(RUN))
    times = machine.step_times()
    saved_steps = [
        int(step) for step in re.findall(r"checkpoint after step (\d+)", machine.log.read_text())
    ]
    step_s = statistics.median(times[step + 1] - times[step] for step in times if step + 1 in times)
    # A pause is how much longer than usual the step after a checkpoint took.
    pauses = [times[step + 1] - times[step] - step_s for step in saved_steps if step + 1 in times]
    print("pauses:", ", ".join(f"{pause:.2f} s" for pause in pauses))


def make_shard(images: int, padding_bytes: int) -> bytes:
    generator = random.Random(0)
    png = io.BytesIO()
    Image.new("RGB", (8, 8)).save(png, "PNG")
    shard = io.BytesIO()
    with tarfile.open(fileobj=shard, mode="w") as archive:
        for number in range(images):
            for suffix, content in [
                ("png", png.getvalue() + generator.randbytes(padding_bytes)),
                ("cls", b"%d" % generator.randrange(4)),
            ]:
                entry = tarfile.TarInfo(f"{number}.{suffix}")
                entry.size = len(content)
                archive.addfile(entry, io.BytesIO(content))
    return shard.getvalue()


def measure_shard(folder: Path, relay: Relay) -> None:
    """The first shard is kept small, because the job scans it before it starts."""
    small = make_shard(32, 0)
    large = make_shard(600, 1_000_000)
    info = {
        "splits": {
            "train": {"filenames": ["train-0.tar", "train-1.tar"], "shard_lengths": [32, 600]}
        }
    }
    for name, content in {
        "train-0.tar": small,
        "train-1.tar": large,
        "test-0.tar": small,
        "_info.json": json.dumps(info).encode(),
    }.items():
        boto3.client("s3").upload_fileobj(io.BytesIO(content), BUCKET, f"shards/{name}")
    spec = f"""
name = "spot"
model = {{ name = "small_cnn", classes = 4 }}
data.format = "images"
data.train = "s3://{BUCKET}/shards/train-*.tar"
data.test = "s3://{BUCKET}/shards/test-*.tar"
data.image_size = 8
data.stream = true
training = {{ epochs = 1, global_batch = 32, data_shards = 1 }}
optimizer = {{ name = "sgd", learning_rate = 0.01 }}
checkpoints = {{ folder = "checkpoints" }}
"""
    machine = Machine(folder, relay, spec)
    seconds = machine.transfer_seconds(RUN, lambda: relay.response_bytes, len(large))
    print(f"down: {seconds:.1f} s")


def lose_machine(machine: Machine, has_notice: bool, after_s: float) -> None:
    Metadata.is_preempted = False
    process = machine.start(f"{RUN} --spot gcp")
    machine.wait_for(process, lambda: machine.step_log.stat().st_size > 0)
    time.sleep(after_s)
    Metadata.is_preempted = has_notice
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(NOTICE_S if has_notice else 0)
    # The agent and worker would save a checkpoint if they outlived `convoy run`, so all processes
    # are stopped before any is killed.
    pids = [
        int(cwd.parent.name)
        for cwd in Path("/proc").glob("[0-9]*/cwd")
        if Path(os.path.realpath(cwd)).is_relative_to(machine.folder)
    ]
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)
    process.wait()


def measure_losses(folder: Path, relay: Relay) -> None:
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Metadata)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    os.environ["CONVOY_METADATA_URL"] = f"http://127.0.0.1:{server.server_port}"
    steps = 1_500
    spec = script_spec(new_address(), steps, megabytes=50, interval=INTERVAL)
    undisturbed = Machine(folder, relay, script_spec("checkpoints", steps, megabytes=50))
    generator = random.Random(0)
    notices = [True, False] * LOSSES
    # The machines run the same job one after another. All but the last are lost.
    machines = [Machine(folder, relay, spec) for _ in range(len(notices) + 1)]
    for machine, has_notice in zip(machines, notices, strict=False):
        lose_machine(machine, has_notice, after_s=generator.uniform(INTERVAL_S, 3 * INTERVAL_S))
    # Start the reference run only now. Earlier, it would slow down the checkpoints whose delay is
    # measured.
    undisturbed_run = undisturbed.start(RUN)
    machines[-1].finish(machines[-1].start(RUN))
    for machine, successor, has_notice in zip(machines, machines[1:], notices, strict=False):
        continued = re.search(r"continuing job \S+ after step (\d+)", successor.log.read_text())
        saved_step = int(continued[1]) if continued else 0
        # The steps that this machine completed, but that its successor had to repeat.
        lost = [seconds for step, seconds in machine.step_times().items() if step > saved_step]
        lost_s = max(lost) - min(lost) if lost else 0.0
        print(
            f"{'with' if has_notice else 'without'} a notice: continued after step {saved_step}, "
            f"lost {len(lost)} steps ({lost_s:.1f} s)"
        )
    undisturbed.finish(undisturbed_run)
    print(f"weights: {machines[-1].weights():.12}, undisturbed {undisturbed.weights():.12}")


def main() -> None:
    measurements = {
        "checkpoint": measure_checkpoint,
        "pause": measure_pause,
        "shard": measure_shard,
        "losses": measure_losses,
    }
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("measurement", choices=measurements)
    measure = measurements[parser.parse_args().measurement]
    store = boto3.client("s3")
    if BUCKET not in [bucket["Name"] for bucket in store.list_buckets()["Buckets"]]:
        store.create_bucket(Bucket=BUCKET)
    with tempfile.TemporaryDirectory() as folder:
        measure(
            Path(folder), Relay(os.environ["AWS_ENDPOINT_URL"], 0.0, CONNECTION_BYTES_PER_SECOND)
        )


if __name__ == "__main__":
    main()
