"""Compares the images per second of Convoy, LitData and WebDataset when streaming with a cold
cache.

The data comes from the S3 server in AWS_ENDPOINT_URL. Each loader uses all cores to decode JPEG
files, crop them randomly to 224 x 224, mirror and normalise them.
"""

import argparse
import io
import itertools
import json
import math
import os
import statistics
import subprocess
import sys
import tarfile
import tempfile
import time
from pathlib import Path
from typing import Any

import boto3
import litdata
import torch
import webdataset
from relay import Relay
from torchvision.io import ImageReadMode, decode_jpeg
from torchvision.transforms import v2

BUCKET = "stream-benchmark"
BATCH = 32
SHARD_MB = 64
# WebDataset's usual shuffle buffer, in samples.
SHUFFLED = 1_000
NORMALISE = v2.Normalize([0.485, 0.456, 0.406], [0.229, 0.224, 0.225])
TRANSFORM = v2.Compose(
    [
        v2.RandomResizedCrop(224),
        v2.RandomHorizontalFlip(),
        v2.ToDtype(torch.float32, scale=True),
        NORMALISE,
    ]
)


def stored_sample(path: str) -> dict[str, Any]:
    return {"jpg": Path(path).read_bytes(), "cls": int(Path(path).parent.name)}


def prepared_sample(sample: dict[str, Any]) -> tuple[torch.Tensor, int]:
    encoded = torch.frombuffer(bytearray(sample["jpg"]), dtype=torch.uint8)
    return TRANSFORM(decode_jpeg(encoded, mode=ImageReadMode.RGB)), int(sample["cls"])


def write_sorted_shards(photos: list[Path], folder: Path) -> None:
    """Writes the photographs class by class, as `tar` would."""
    folder.mkdir()
    photos = sorted(photos, key=lambda photo: photo.parent)
    shards = math.ceil(sum(photo.stat().st_size for photo in photos) / (SHARD_MB * 1e6))
    for number in range(shards):
        with tarfile.open(
            folder / f"train-{number:03}.tar", "w", format=tarfile.USTAR_FORMAT
        ) as shard:
            for photo in photos[
                number * len(photos) // shards : (number + 1) * len(photos) // shards
            ]:
                for suffix, content in (
                    ("jpg", photo.read_bytes()),
                    ("cls", photo.parent.name.encode()),
                ):
                    entry = tarfile.TarInfo(f"{photo.stem}.{suffix}")
                    entry.size = len(content)
                    shard.addfile(entry, io.BytesIO(content))


def upload(arguments: argparse.Namespace) -> None:
    """Repeats the photographs, and stores them as shuffled and as sorted tar shards, and in
    LitData's format.
    """
    photos = itertools.cycle(sorted(Path(arguments.photos).resolve().rglob("*.[jJ][pP]*")))
    with tempfile.TemporaryDirectory() as scratch:
        links = [
            Path(scratch, "links", split, str(number % 10), f"{number}.jpg")
            for split, count in [("train", arguments.images), ("test", 10)]
            for number in range(count)
        ]
        for link in links:
            link.parent.mkdir(parents=True, exist_ok=True)
            link.symlink_to(next(photos))
        stored = Path(scratch, "stored")
        subprocess.run(
            [
                arguments.convoy,
                "data",
                "pack",
                f"{scratch}/links",
                "--out",
                stored / "tar",
                "--shard-mb",
                str(SHARD_MB),
            ],
            check=True,
        )
        write_sorted_shards(links[: arguments.images], stored / "sorted")
        litdata.optimize(
            stored_sample,
            list(map(str, links[: arguments.images])),
            output_dir=str(stored / "litdata"),
            chunk_bytes=f"{SHARD_MB}MB",
            num_workers=1,
        )
        store = boto3.client("s3")
        store.create_bucket(Bucket=BUCKET)
        for file in stored.glob("*/*"):
            store.upload_file(file, BUCKET, str(file.relative_to(stored)))
    subprocess.run([arguments.convoy, "data", "index", f"s3://{BUCKET}/sorted"], check=True)


def run_peer(arguments: argparse.Namespace) -> None:
    """Reads one epoch with LitData or WebDataset, and prints its images and seconds, without
    imports.
    """
    torch.set_num_threads(1)
    store = boto3.client("s3")
    keys = [
        entry["Key"]
        for entry in store.list_objects_v2(Bucket=BUCKET, Prefix=f"{arguments.folder}/train-")[
            "Contents"
        ]
        if entry["Key"].endswith(".tar")
    ]
    shards = [
        store.generate_presigned_url("get_object", {"Bucket": BUCKET, "Key": key}) for key in keys
    ]
    start = time.perf_counter()
    if arguments.name == "litdata":
        # LitData's fast downloader has no public setting for a server without TLS.
        litdata.streaming.downloader._OBSTORE_CLIENT_OPTIONS["allow_http"] = True
        dataset = litdata.StreamingDataset(
            f"s3://{BUCKET}/litdata",
            cache_dir=os.environ["CONVOY_CACHE"],
            shuffle=True,
            transform=prepared_sample,
        )
        loader = litdata.StreamingDataLoader(
            dataset, batch_size=BATCH, num_workers=arguments.processes
        )
    else:
        dataset = (
            webdataset.WebDataset(shards, shardshuffle=len(shards))
            .shuffle(SHUFFLED)
            .map(prepared_sample)
        )
        loader = torch.utils.data.DataLoader(
            dataset, batch_size=BATCH, num_workers=arguments.processes
        )
    print(sum(len(labels) for _, labels in loader), time.perf_counter() - start)


def compare(arguments: argparse.Namespace) -> None:
    relay = Relay(os.environ["AWS_ENDPOINT_URL"], arguments.delay_ms / 1000)
    folder, peers = (
        ("sorted", ["webdataset"]) if arguments.sorted else ("tar", ["litdata", "webdataset"])
    )
    splits = {
        "train": f"s3://{BUCKET}/{folder}/train-*.tar",
        "test": f"s3://{BUCKET}/tar/test-*.tar",
    }
    data = {
        "format": "images",
        "stream": True,
        "augment": {"random_resized_crop": [0.08, 1.0], "flip": True},
        **splits,
    }
    commands = {
        "Convoy": [arguments.example, json.dumps(data)],
        "Convoy, shuffle_mb = 256": [arguments.example, json.dumps({**data, "shuffle_mb": 256})],
    }
    cores = len(os.sched_getaffinity(0))
    for name, processes in itertools.product(peers, (cores, 2 * cores)):
        commands[f"{name}, {processes} processes"] = [
            sys.executable,
            __file__,
            "peer",
            name,
            str(processes),
            folder,
        ]
    rates: dict[str, list[float]] = {name: [] for name in commands}
    names = list(commands)
    for turn in range(arguments.rounds):
        # Rotate the order of the contenders from round to round.
        for name in names[turn:] + names[:turn]:
            with tempfile.TemporaryDirectory() as cache:
                output = subprocess.check_output(
                    commands[name],
                    env={**os.environ, "AWS_ENDPOINT_URL": relay.url, "CONVOY_CACHE": cache},
                )
            images, seconds = map(float, output.split()[-2:])
            rates[name].append(images / seconds)
            print(f"{name}: {images:.0f} images in {seconds:.1f} s", file=sys.stderr)
    best_peer = max(
        (rates[name] for name in names if not name.startswith("Convoy")), key=statistics.median
    )
    for name, measured in rates.items():
        ratios = sorted(rate / peer for rate, peer in zip(measured, best_peer, strict=True))
        print(
            f"{name}: {statistics.median(measured):.0f} images/s, {statistics.median(ratios):.2f} "
            f"[{ratios[0]:.2f}-{ratios[-1]:.2f}] x the best rival"
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(required=True)
    command = commands.add_parser("upload")
    command.add_argument("photos")
    command.add_argument("--images", type=int, default=9_000)
    command.add_argument("--convoy", default="convoy")
    command.set_defaults(run=upload)
    command = commands.add_parser("compare")
    command.add_argument("--example", default="target/release/examples/stream")
    command.add_argument("--delay-ms", type=float, default=30)
    command.add_argument("--rounds", type=int, default=3)
    command.add_argument(
        "--sorted", action="store_true", help="read the shards that are sorted by class"
    )
    command.set_defaults(run=compare)
    command = commands.add_parser("peer")
    command.add_argument("name")
    command.add_argument("processes", type=int)
    command.add_argument("folder")
    command.set_defaults(run=run_peer)
    arguments = parser.parse_args()
    arguments.run(arguments)


if __name__ == "__main__":
    main()
