"""Writes tar shards of generated pictures with captions, for `clip.py`.

python3 write_shards.py data
"""

import argparse
import io
import tarfile
from pathlib import Path

import torch
from shapes import SIZE, Shapes, Target
from torchvision.io import encode_png

COLOURS = ("red", "green", "blue")


def caption(target: Target) -> str:
    """Describes the picture's only rectangle."""
    left, top, right, bottom = target["boxes"][0].tolist()
    width = "wide" if right - left > bottom - top else "tall"
    height = "top" if top + bottom < SIZE else "bottom"
    return f"a {width} {COLOURS[target['labels'][0]]} box at the {height}"


def write_split(folder: Path, split: str, shards: int, shard_samples: int) -> None:
    pictures = Shapes(shards * shard_samples, train=split == "train", max_shapes=1)
    for number in range(shards):
        with tarfile.open(folder / f"{split}-{number:04}.tar", "w") as shard:
            for index in range(number * shard_samples, (number + 1) * shard_samples):
                image, target = pictures[index]
                png = encode_png((255 * image).to(torch.uint8)).numpy().tobytes()
                for extension, content in (("png", png), ("txt", caption(target).encode())):
                    member = tarfile.TarInfo(f"{index:06}.{extension}")
                    member.size = len(content)
                    shard.addfile(member, io.BytesIO(content))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--shards", type=int, default=20)
    parser.add_argument("--shard-samples", type=int, default=100)
    arguments = parser.parse_args()
    arguments.folder.mkdir(exist_ok=True)
    torch.manual_seed(0)
    write_split(arguments.folder, "train", arguments.shards, arguments.shard_samples)
    write_split(arguments.folder, "test", 1, arguments.shard_samples)
