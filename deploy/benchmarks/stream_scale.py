"""Measures the start of jobs that stream up to a billion samples from SeaweedFS.

SeaweedFS is the S3 server in AWS_ENDPOINT_URL. Convoy's programs and `weed` must be on the PATH.

upload: writes tar shards with only sample counts, tar shards with index files, and Parquet files.
    To save space, all objects are links to the contents of a few real ones.
start: the time to the first step and the peak memory, for each dataset.
"""

import argparse
import io
import json
import random
import struct
import subprocess
import tarfile
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

import boto3
import pyarrow
import pyarrow.parquet
from PIL import Image
from stream_jobs import running_cluster

BUCKET = "scale"
SHARD_SAMPLES = 10_000
GROUP_ROWS = 1_000
ORIGINALS = 6
# The objects of one shard, for each kind of folder.
SUFFIXES = {"counted": [".tar"], "indexed": [".tar", ".tar.index"], "parquet": [".parquet"]}
# Each folder's number of shards, and their suffixes.
FOLDERS = {
    f"{kind}-{shards}": (shards, suffixes)
    for kind, suffixes in SUFFIXES.items()
    for shards in (6, 10_000, 100_000)
}


def make_samples(seed: int, images: int) -> Iterator[tuple[bytes, int]]:
    generator = random.Random(seed)
    for _ in range(images):
        png = io.BytesIO()
        Image.frombytes("L", (8, 8), generator.randbytes(64)).save(png, "PNG")
        yield png.getvalue(), generator.randrange(10)


def make_shard(seed: int, images: int) -> bytes:
    shard = io.BytesIO()
    with tarfile.open(fileobj=shard, mode="w") as archive:
        for number, (png, label) in enumerate(make_samples(seed, images)):
            for suffix, content in [("png", png), ("cls", b"%d" % label)]:
                entry = tarfile.TarInfo(f"{seed}-{number:05}.{suffix}")
                entry.size = len(content)
                archive.addfile(entry, io.BytesIO(content))
    return shard.getvalue()


def make_parquet(seed: int, images: int) -> bytes:
    rows = [{"image": {"bytes": png}, "label": label} for png, label in make_samples(seed, images)]
    file = io.BytesIO()
    pyarrow.parquet.write_table(pyarrow.Table.from_pylist(rows), file, row_group_size=GROUP_ROWS)
    return file.getvalue()


def weed_shell(master: str, command: str) -> None:
    subprocess.run(
        ["weed", "shell", f"-master={master}"],
        input=command,
        text=True,
        check=True,
        stdout=subprocess.DEVNULL,
    )


# Encodes a length-delimited protobuf field: its tag, its length as a varint, and its content.
def protobuf_field(number: int, content: bytes) -> bytes:
    length, header = len(content), bytes([number << 3 | 2])
    while length >= 0x80:
        header += bytes([length & 0x7F | 0x80])
        length >>= 7
    return header + bytes([length]) + content


def link_objects(master: str, originals: str, links: dict[str, str]) -> None:
    """Gives each key of `links` the content of the object in the folder `originals` whose name is
    its value.
    """
    with tempfile.TemporaryDirectory() as scratch:
        file = Path(scratch, "entries.meta")
        # Export SeaweedFS's metadata of the originals, write a renamed copy for each link, and
        # import those. Each entry is a protobuf message after a 4-byte length.
        weed_shell(master, f"fs.meta.save -o {file} /buckets/{BUCKET}/{originals}")
        saved, entries = file.read_bytes(), []
        while saved:
            (length,) = struct.unpack_from(">I", saved)
            entries.append(saved[4 : 4 + length])
            saved = saved[4 + length :]
        by_name = {
            name: next(entry for entry in entries if protobuf_field(1, name.encode()) in entry)
            for name in set(links.values())
        }
        with file.open("wb") as output:
            for key, original in links.items():
                folder, name = key.rsplit("/", 1)
                # Later fields of a protobuf message override earlier ones: here the folder and the
                # name.
                entry = (
                    by_name[original]
                    + protobuf_field(1, f"/buckets/{BUCKET}/{folder}".encode())
                    + protobuf_field(2, protobuf_field(1, name.encode()))
                )
                output.write(struct.pack(">I", len(entry)) + entry)
        weed_shell(master, f"fs.meta.load -v=false {file}")


def upload(arguments: argparse.Namespace) -> None:
    store = boto3.client("s3")
    store.create_bucket(Bucket=BUCKET)
    for suffix, make in {".tar": make_shard, ".parquet": make_parquet}.items():
        for seed in range(ORIGINALS):
            store.put_object(
                Bucket=BUCKET,
                Key=f"originals/original-{seed}{suffix}",
                Body=make(seed, SHARD_SAMPLES),
            )
        store.put_object(Bucket=BUCKET, Key=f"test/test-0{suffix}", Body=make(ORIGINALS, 1_000))
    subprocess.run(["convoy", "data", "index", f"s3://{BUCKET}/originals"], check=True)
    links = {}
    for folder in arguments.folders or FOLDERS:
        shards, suffixes = FOLDERS[folder]
        stems = [f"train-{number:06}" for number in range(shards)]
        for number, stem in enumerate(stems):
            for suffix in suffixes:
                links[f"{folder}/{stem}{suffix}"] = f"original-{number % ORIGINALS}{suffix}"
        names = [stem + suffixes[0] for stem in stems]
        info = {
            "splits": {"train": {"filenames": names, "shard_lengths": [SHARD_SAMPLES] * shards}}
        }
        store.put_object(Bucket=BUCKET, Key=f"{folder}/_info.json", Body=json.dumps(info).encode())
    link_objects(arguments.master, "originals", links)


def peak_mb(pid: int) -> float:
    return int(Path(f"/proc/{pid}/status").read_text().split("VmHWM:")[1].split()[0]) * 1024 / 1e6


def start(arguments: argparse.Namespace) -> None:
    for folder in arguments.folders or FOLDERS:
        shards, (suffix, *_) = FOLDERS[folder]
        with running_cluster(1) as cluster:
            data, started = f"s3://{BUCKET}", time.monotonic()
            settings = (
                f"--set data.train={data}/{folder}/train-*{suffix} --set "
                f"data.test={data}/test/test-*{suffix}"
            )
            if not arguments.full_index:
                settings += " --set data.lazy_index=true"
            name = cluster.convoy(f"submit job.toml --workers 1 {settings}")
            cluster.wait_for_step(name, 1)
            seconds = time.monotonic() - started
            job = cluster.wait_for_step(name, 200)
            worker, agent = peak_mb(job["workers"][0]["pid"]), peak_mb(cluster.processes[1].pid)
            samples = shards * SHARD_SAMPLES
            print(
                f"{folder}, {samples:,} samples: first step after {seconds:.1f} s; peak memory: "
                f"worker {worker:.0f} MB, agent {agent:.0f} MB"
            )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(required=True)
    command = commands.add_parser("upload")
    command.add_argument("folders", nargs="*")
    command.add_argument(
        "--master", default="127.0.0.1:9333", help="the address of SeaweedFS's master"
    )
    command.set_defaults(run=upload)
    command = commands.add_parser("start")
    command.add_argument("folders", nargs="*")
    command.add_argument(
        "--full-index",
        action="store_true",
        help="index the whole dataset before training, instead of setting data.lazy_index",
    )
    command.set_defaults(run=start)
    arguments = parser.parse_args()
    arguments.run(arguments)


if __name__ == "__main__":
    main()
