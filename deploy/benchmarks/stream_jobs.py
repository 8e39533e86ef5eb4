"""Whole jobs that stream Fashion-MNIST from the S3 server in AWS_ENDPOINT_URL. Convoy's programs
must be on the PATH.

upload: writes tar shards sorted by class, and packed ones, also with ten times the samples or
bytes. faults: runs three nodes with small caches through an outage of the store and the kill of a
node. first_epoch: the bytes fetched in the first epoch, without an index and with each kind of
index. disks: a cluster loses all its disks in mid-epoch, and a new cluster continues from the
bucket. start: the time to the first step and the peak memory, for each of the packed datasets.
accuracy: the accuracy on the sorted shards, when streamed and when fully shuffled.
"""

import argparse
import contextlib
import gzip
import io
import json
import os
import shutil
import signal
import socket
import subprocess
import tarfile
import tempfile
import time
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import boto3
from PIL import Image
from relay import Relay

BUCKET = "fashion-mnist"
SHARD_SAMPLES = 2_000
OUTAGE_S = 60
SPEC = f"""
name = "sorted"
model = {{ name = "small_cnn", classes = 10 }}
training = {{ epochs = 1, global_batch = 128, data_shards = 8, seed = 1, threads_per_worker = 1 }}
optimizer.name = "sgd"
optimizer.learning_rate = 0.05
optimizer.momentum = 0.9
optimizer.nesterov = true
optimizer.weight_decay = 5e-4
schedule = {{ name = "cosine", warmup_epochs = 0.5 }}
checkpoints = {{ folder = "checkpoints" }}
[data]
format = "images"
train = "s3://{BUCKET}/sorted/train-*.tar"
test = "s3://{BUCKET}/sorted/test-*.tar"
image_size = 28
resize = 28
stream = true
"""
Job = dict[str, Any]


class Cluster:
    """A coordinator, and nodes of one slot that reach the store through a relay."""

    def __init__(self, folder: Path, nodes: int, delay_s: float) -> None:
        self.folder = folder
        self.relay = Relay(os.environ["AWS_ENDPOINT_URL"], delay_s)
        self.peak_cache_bytes = 0
        with socket.create_server(("127.0.0.1", 0)) as unused:
            address = f"127.0.0.1:{unused.getsockname()[1]}"
        self.environment = {
            **os.environ,
            "AWS_ENDPOINT_URL": self.relay.url,
            "CONVOY_COORDINATORS": f"http://{address}",
            "CONVOY_CACHE": str(folder / "client"),
        }
        (folder / "job.toml").write_text(SPEC)
        (folder / "coordinator.toml").write_text(
            f'id = 1\ndata_dir = "coordinator"\nlisten = "{address}"\n'
        )
        self.processes = [
            self.start(
                "coordinator", "convoy-coordinator --config coordinator.toml --create-cluster"
            )
        ]
        for node in (f"node{number}" for number in range(nodes)):
            self.processes.append(
                self.start(
                    node,
                    f"convoy-agent --coordinator http://{address} --node-id {node} --slots 1 "
                    f"--work-dir {node}",
                )
            )

    def start(self, name: str, command: str) -> subprocess.Popen[bytes]:
        environment = {**self.environment, "CONVOY_CACHE": str(self.folder / name / "cache")}
        with (self.folder / f"{name}.log").open("w") as log:
            return subprocess.Popen(
                command.split(),
                cwd=self.folder,
                env=environment,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )

    def convoy(self, command: str) -> str:
        return subprocess.check_output(
            ["convoy", *command.split()], cwd=self.folder, env=self.environment, text=True
        ).strip()

    def wait(self, name: str, is_reached: Callable[[Job], bool], poll_s: float = 0.25) -> Job:
        # While waiting, also track the largest size of any node's cache.
        while not is_reached(job := json.loads(self.convoy(f"describe {name} -o json"))):
            assert job["state"] not in ("failed", "finished"), job["reason"]
            for cache in self.folder.glob("node*/cache/blocks"):
                with contextlib.suppress(FileNotFoundError):
                    self.peak_cache_bytes = max(
                        self.peak_cache_bytes, sum(map(disk_bytes, list(cache.glob("*/*"))))
                    )
            time.sleep(poll_s)
        return job

    def wait_for_step(self, name: str, step: int, poll_s: float = 0.25) -> Job:
        return self.wait(name, lambda job: (job["progress"] or {}).get("step", 0) >= step, poll_s)

    def finish(self, name: str) -> Job:
        """Returns the final checkpoint, once the job has passed its audit."""
        job = self.wait(name, lambda job: job["state"] == "finished")
        self.convoy(f"audit {name}")
        return next(checkpoint for checkpoint in job["checkpoints"] if checkpoint["is_final"])


def disk_bytes(file: Path) -> int:
    try:
        return 512 * file.stat().st_blocks
    except FileNotFoundError:
        return 0


@contextlib.contextmanager
def running_cluster(nodes: int, delay_s: float = 0) -> Iterator[Cluster]:
    """On exit, kills every process and deletes the nodes' folders. After an error, the folders
    stay.
    """
    cluster = Cluster(Path(tempfile.mkdtemp(prefix="stream-jobs-")), nodes, delay_s)
    try:
        # A connected node with one free slot is listed as "0/1".
        while cluster.convoy("nodes").count("0/1") < nodes:
            time.sleep(0.1)
        yield cluster
    finally:
        for process in cluster.processes:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
    shutil.rmtree(cluster.folder, ignore_errors=True)


def write_sorted_shards(source: Path, prefix: str, target: Path, padding: int) -> None:
    # Skip the IDX headers, of 16 bytes for images and 8 bytes for labels.
    pixels = gzip.decompress((source / f"{prefix}-images-idx3-ubyte.gz").read_bytes())[16:]
    labels = gzip.decompress((source / f"{prefix}-labels-idx1-ubyte.gz").read_bytes())[8:]
    order = sorted(range(len(labels)), key=labels.__getitem__)
    for first in range(0, len(order), SHARD_SAMPLES):
        with tarfile.open(f"{target}-{first // SHARD_SAMPLES:03}.tar", "w") as shard:
            for sample in order[first : first + SHARD_SAMPLES]:
                png = io.BytesIO()
                Image.frombytes("L", (28, 28), pixels[784 * sample : 784 * (sample + 1)]).save(
                    png, "PNG"
                )
                for extension, content in (
                    ("png", png.getvalue() + bytes(padding)),
                    ("cls", b"%d" % labels[sample]),
                ):
                    entry = tarfile.TarInfo(f"{sample}.{extension}")
                    entry.size = len(content)
                    shard.addfile(entry, io.BytesIO(content))


def upload() -> None:
    store = boto3.client("s3")
    with contextlib.suppress(
        store.exceptions.BucketAlreadyOwnedByYou, store.exceptions.BucketAlreadyExists
    ):
        store.create_bucket(Bucket=BUCKET)
    # "packed" gets ten copies of each training shard. "padded" has the same samples once, but each
    # image is padded to make the shards larger.
    for folder, padding, copies, shard_mb in (("packed", 0, 10, "8"), ("padded", 21_000, 1, "330")):
        with tempfile.TemporaryDirectory() as shards, tempfile.TemporaryDirectory() as packed:
            for prefix, split in (("train", "train"), ("t10k", "test")):
                write_sorted_shards(
                    Path(__file__).parents[2] / ".data/fashion-mnist",
                    prefix,
                    Path(shards, split),
                    padding,
                )
            if not padding:
                for file in Path(shards).iterdir():
                    store.upload_file(file, BUCKET, f"sorted/{file.name}")
            subprocess.run(
                ["convoy", "data", "pack", shards, "--out", packed, "--shard-mb", shard_mb],
                check=True,
            )
            for file in Path(packed).iterdir():
                # The names of test shards don't change, so the set has them only once.
                for name in {
                    file.name.replace("train-", f"train-{copy}-") for copy in range(copies)
                }:
                    store.upload_file(file, BUCKET, f"{folder}/{name}")


def faults() -> None:
    data_bytes = sum(
        entry["Size"]
        for entry in boto3.client("s3").list_objects_v2(Bucket=BUCKET, Prefix="sorted/")["Contents"]
    )
    # Each node's cache holds a tenth of the data.
    cache_mb = data_bytes // 10_000_000
    submit = (
        f"submit job.toml --workers 3 --set data.cache_mb={cache_mb} --set "
        "elastic.step_timeout_s=20"
    )
    with running_cluster(3) as cluster:
        weights = cluster.finish(cluster.convoy(submit))["weights_sha256"]
        print(
            "first job, including indexing: fetched "
            f"{cluster.relay.response_bytes / data_bytes:.3f} times the dataset's {data_bytes:,} "
            "bytes"
        )
        cluster.relay.response_bytes = 0
        name = cluster.convoy(submit)
        cluster.wait_for_step(name, 100)
        cluster.relay.is_cut, end = True, time.monotonic() + OUTAGE_S
        # Kill the last node halfway through the outage.
        cluster.wait(name, lambda _: time.monotonic() > end - OUTAGE_S / 2)
        os.killpg(cluster.processes[-1].pid, signal.SIGKILL)
        print("during the outage:", cluster.wait(name, lambda _: time.monotonic() > end)["reason"])
        cluster.relay.is_cut = False
        assert cluster.finish(name)["weights_sha256"] == weights
        assert all(
            len(list(cluster.folder.glob(f"node{node}/{name}/logs/worker-*.log"))) == 1
            for node in (0, 1)
        ), "a worker was replaced"
        print(
            f"with faults: fetched {cluster.relay.response_bytes / data_bytes:.3f} times; largest "
            f"cache {cluster.peak_cache_bytes:,} bytes of {cache_mb} MB"
        )
        assert 0 < cluster.peak_cache_bytes <= cache_mb * 1_000_000
        assert (
            cluster.finish(cluster.convoy("submit job.toml --workers 1"))["weights_sha256"]
            == weights
        )
    print("all jobs passed their audits, and their weights match a one-worker run without failures")


def first_epoch() -> None:
    store, folder = boto3.client("s3"), str(uuid.uuid4())
    shards = store.list_objects_v2(Bucket=BUCKET, Prefix="sorted/")["Contents"]
    for shard in shards:
        store.copy_object(
            Bucket=BUCKET,
            Key=shard["Key"].replace("sorted", folder),
            CopySource={"Bucket": BUCKET, "Key": shard["Key"]},
        )
    submit = "submit job.toml --workers 3" + "".join(
        f" --set data.{split}=s3://{BUCKET}/{folder}/{split}-*.tar" for split in ("train", "test")
    )

    def measure(cluster: Cluster, index: str) -> None:
        cluster.relay.response_bytes = 0
        weights = cluster.finish(cluster.convoy(submit))["weights_sha256"]
        print(
            f"{index}: fetched "
            f"{cluster.relay.response_bytes / sum(shard['Size'] for shard in shards):.3f} times "
            f"the data; weights {weights[:12]}"
        )

    with running_cluster(3) as cluster:
        measure(cluster, "no index")
        measure(cluster, "an earlier job's scan")
        cluster.convoy(f"data index s3://{BUCKET}/{folder}")
    with running_cluster(3) as cluster:
        measure(cluster, "index files, in a new cluster")


def disks() -> None:
    submit = (
        "submit job.toml --workers 3 --resume-or-start --set checkpoints.every_steps=100 --set "
        f"checkpoints.folder=s3://{BUCKET}/{uuid.uuid4()}"
    )
    with running_cluster(3) as cluster:
        weights = cluster.finish(cluster.convoy("submit job.toml --workers 1"))["weights_sha256"]
        cluster.wait_for_step(cluster.convoy(submit), 280)
    with running_cluster(3) as cluster:
        name = cluster.convoy(submit)
        assert cluster.finish(name)["weights_sha256"] == weights
        audit = json.loads(cluster.convoy(f"audit {name} -o json"))
    restored = [
        generation["start"]
        for generation in audit["ledger"]["generations"]
        if generation["restored"]
    ]
    assert restored and 0 < restored[0] < audit["steps_per_epoch"], (
        f"the job did not continue in mid-epoch: {restored}"
    )
    print(
        f"continued after step {restored[0]} of {audit['steps_per_epoch']}, and the final weights "
        "match a one-worker run without failures"
    )


def start() -> None:
    for shards in ("packed/train-0-*.tar", "padded/train-*.tar", "packed/train-*.tar") * 3:
        with running_cluster(1, delay_s=0.03) as cluster:
            data, started = f"s3://{BUCKET}", time.monotonic()
            name = cluster.convoy(
                f"submit job.toml --workers 1 --set data.train={data}/{shards} --set "
                f"data.test={data}/packed/test-*.tar"
            )
            job = cluster.wait_for_step(name, 1, poll_s=0.05)
            seconds = time.monotonic() - started
            # VmHWM is a process's peak resident memory. `processes[1]` is the only agent.
            worker, agent = (
                Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]
                for pid in (job["workers"][0]["pid"], cluster.processes[1].pid)
            )
            print(
                f"{shards}: step {job['progress']['step']} after {seconds:.1f} s; peak memory: "
                f"worker {worker} KiB, agent {agent} KiB"
            )


def accuracy() -> None:
    with running_cluster(2) as cluster:
        for seed in (1, 2, 3):
            submit = (
                "submit job.toml --workers 1 --set training.epochs=3 --set training.data_shards=2 "
                f"--set training.seed={seed}"
            )
            names = [
                cluster.convoy(f"{submit} --set data.stream={stream}")
                for stream in ("true", "false")
            ]
            streamed, shuffled = (cluster.finish(name)["test_accuracy"] for name in names)
            print(f"seed {seed}: streamed {streamed:.2%}, fully shuffled {shuffled:.2%}")


if __name__ == "__main__":
    parts = {part.__name__: part for part in (upload, faults, first_epoch, disks, start, accuracy)}
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("part", choices=parts)
    parts[parser.parse_args().part]()
