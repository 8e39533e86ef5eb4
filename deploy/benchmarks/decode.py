"""Compares how fast samples arrive under Convoy and under WebDataset, with the same Python decoder.

    python3 decode.py upload photos
    python3 decode.py compare photos

The tar shards come from the S3 server in AWS_ENDPOINT_URL. Needs `convoy` on the PATH, boto3,
torchvision and webdataset.
"""

import argparse
import functools
import io
import os
import shutil
import statistics
import subprocess
import sys
import tarfile
import tempfile
from pathlib import Path
from typing import NamedTuple

import boto3
import decode_script
import torch
import webdataset
from relay import Relay
from torchvision.io import encode_jpeg

BUCKET = "decode-benchmark"
BATCH = 64
SHARDS = 20
# The shards repeat this many different pictures.
PICTURES = 200
CAPTION = b"a picture of coloured noise, which compresses about as well as a photograph"
# WebDataset's usual shuffle buffer, in samples.
SHUFFLED = 1_000
SPEC = """name = "decode"
python = {{ script = "train.py", decode = true, parameters = {{ crop = {crop} }} }}
data = {{ format = "raw", train = "s3://{bucket}/{name}/*.tar", cache_mb = {cache_mb} }}
training = {{ epochs = 1, global_batch = {batch}, data_shards = 1, data_threads = {processes} }}
checkpoints = {{ folder = "checkpoints" }}
"""


class Dataset(NamedTuple):
    height: int
    width: int
    crop: int
    shard_samples: int


DATASETS = {
    # Decoding takes most of the time.
    "photos": Dataset(height=375, width=500, crop=224, shard_samples=512),
    # The cost of handling a sample matters more.
    "thumbnails": Dataset(height=64, width=64, crop=32, shard_samples=2_048),
}


def random_jpeg(dataset: Dataset) -> bytes:
    coarse = torch.rand(1, 3, dataset.height // 4, dataset.width // 4)
    image = torch.nn.functional.interpolate(
        coarse, (dataset.height, dataset.width), mode="bilinear"
    )
    return bytes(encode_jpeg((255 * image[0]).to(torch.uint8), quality=85).numpy())


def upload(arguments: argparse.Namespace) -> None:
    dataset = DATASETS[arguments.name]
    torch.manual_seed(0)
    pictures = [random_jpeg(dataset) for _ in range(PICTURES)]
    store = boto3.client("s3")
    if BUCKET not in [bucket["Name"] for bucket in store.list_buckets()["Buckets"]]:
        store.create_bucket(Bucket=BUCKET)
    for number in range(SHARDS):
        file = io.BytesIO()
        with tarfile.open(fileobj=file, mode="w", format=tarfile.USTAR_FORMAT) as shard:
            for index in range(dataset.shard_samples):
                for extension, content in (("jpg", pictures[index % PICTURES]), ("txt", CAPTION)):
                    member = tarfile.TarInfo(f"{number:03}{index:05}.{extension}")
                    member.size = len(content)
                    shard.addfile(member, io.BytesIO(content))
        key = f"{arguments.name}/{number:03}.tar"
        store.put_object(Bucket=BUCKET, Key=key, Body=file.getvalue())


def shard_sizes(name: str) -> dict[str, int]:
    listing = boto3.client("s3").list_objects_v2(Bucket=BUCKET, Prefix=f"{name}/")
    return {entry["Key"]: entry["Size"] for entry in listing["Contents"]}


def run_webdataset(arguments: argparse.Namespace) -> None:
    """Reads one epoch, and prints the result as Convoy's script does."""
    torch.set_num_threads(1)
    dataset = DATASETS[arguments.name]
    store = boto3.client("s3")
    urls = [
        store.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": key})
        for key in shard_sizes(arguments.name)
    ]
    decode = functools.partial(decode_script.decode, crop=dataset.crop)
    samples = webdataset.WebDataset(urls, shardshuffle=len(urls)).shuffle(SHUFFLED).map(decode)
    loader = torch.utils.data.DataLoader(samples, BATCH, num_workers=arguments.processes)
    for number, _ in enumerate(loader, start=1):
        decode_script.record_batch(number, SHARDS * dataset.shard_samples // BATCH, BATCH)


def measure(contender: str, processes: int, name: str, store_url: str) -> float:
    """The samples per second of one epoch, in a new folder and with an empty cache."""
    with tempfile.TemporaryDirectory() as folder:
        project = Path(folder, "project")
        project.mkdir()
        environment = os.environ | {
            "AWS_ENDPOINT_URL": store_url,
            "CONVOY_CACHE": f"{folder}/cache",
        }

        def run(*command: str) -> str:
            return subprocess.check_output(command, cwd=project, env=environment, text=True)

        if contender == "Convoy":
            write_project(project, name, processes)
            run("convoy", "run", "train.toml", "--workers=1", f"--python={sys.executable}")
            output = run("convoy", "logs", "decode-1")
        else:
            output = run(sys.executable, os.path.abspath(__file__), "peer", name, str(processes))
    return float(output.rpartition(decode_script.RESULT_MARKER)[2].split()[0])


def write_project(folder: Path, name: str, processes: int) -> None:
    # The cache holds a quarter of the data, which leaves room for its default shuffle window.
    cache_mb = sum(shard_sizes(name).values()) // 4_000_000
    spec = SPEC.format(
        crop=DATASETS[name].crop,
        bucket=BUCKET,
        name=name,
        cache_mb=cache_mb,
        batch=BATCH,
        processes=processes,
    )
    (folder / "train.toml").write_text(spec)
    shutil.copy(decode_script.__file__, folder / "train.py")


def compare(arguments: argparse.Namespace) -> None:
    relay = Relay(os.environ["AWS_ENDPOINT_URL"], arguments.delay_ms / 1000)
    cores = len(os.sched_getaffinity(0))
    contenders = [("Convoy", cores), ("WebDataset", cores), ("WebDataset", 2 * cores)]
    rates: dict[tuple[str, int], list[float]] = {contender: [] for contender in contenders}
    for turn in range(arguments.rounds):
        # Rotate the order of the contenders from round to round.
        first = turn % len(contenders)
        for contender, processes in contenders[first:] + contenders[:first]:
            rate = measure(contender, processes, arguments.name, relay.url)
            rates[contender, processes].append(rate)
            print(f"{contender}, {processes} processes: {rate:.0f} samples/s", file=sys.stderr)
    best_peer = max((rates[contender] for contender in contenders[1:]), key=statistics.median)
    for (contender, processes), measured in rates.items():
        ratios = sorted(rate / peer for rate, peer in zip(measured, best_peer, strict=True))
        print(
            f"{contender}, {processes} processes: {statistics.median(measured):.0f} samples/s, "
            f"{statistics.median(ratios):.2f} [{ratios[0]:.2f}-{ratios[-1]:.2f}] x the faster "
            "WebDataset"
        )


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    commands = parser.add_subparsers(required=True)
    command = commands.add_parser("upload")
    command.add_argument("name", choices=DATASETS)
    command.set_defaults(run=upload)
    command = commands.add_parser("compare")
    command.add_argument("name", choices=DATASETS)
    command.add_argument("--delay-ms", type=float, default=30)
    command.add_argument("--rounds", type=int, default=6)
    command.set_defaults(run=compare)
    command = commands.add_parser("peer")
    command.add_argument("name", choices=DATASETS)
    command.add_argument("processes", type=int)
    command.set_defaults(run=run_webdataset)
    arguments = parser.parse_args()
    arguments.run(arguments)


if __name__ == "__main__":
    main()
