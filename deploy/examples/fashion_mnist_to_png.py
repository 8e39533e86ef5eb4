"""Writes the first images of Fashion-MNIST as PNG files in class folders, for the tutorial."""

import argparse
import gzip
import struct
import zlib
from collections import Counter
from pathlib import Path

CLASSES = [
    "top",
    "trouser",
    "pullover",
    "dress",
    "coat",
    "sandal",
    "shirt",
    "sneaker",
    "bag",
    "boot",
]
SIDE = 28
# The IDX headers, which precede one byte for each pixel or label.
IMAGES_HEADER_BYTES = 16
LABELS_HEADER_BYTES = 8


def png_chunk(kind: bytes, data: bytes) -> bytes:
    return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))


def grey_png(pixels: bytes) -> bytes:
    """Encodes an image without Pillow, so that the tutorial needs no Python package."""
    header = struct.pack(">IIBBBBB", SIDE, SIDE, 8, 0, 0, 0, 0)
    # Each row begins with its filter type, where 0 is none.
    rows = b"".join(b"\0" + pixels[start : start + SIDE] for start in range(0, len(pixels), SIDE))
    return (
        b"\x89PNG\r\n\x1a\n"
        + png_chunk(b"IHDR", header)
        + png_chunk(b"IDAT", zlib.compress(rows))
        + png_chunk(b"IEND", b"")
    )


def write_split(source: Path, prefix: str, max_images: int, destination: Path) -> None:
    with gzip.open(source / f"{prefix}-labels-idx1-ubyte.gz") as file:
        labels = file.read()[LABELS_HEADER_BYTES:][:max_images]
    counts: Counter[int] = Counter()
    with gzip.open(source / f"{prefix}-images-idx3-ubyte.gz") as images:
        images.seek(IMAGES_HEADER_BYTES)
        for label in labels:
            counts[label] += 1
            folder = destination / CLASSES[label]
            folder.mkdir(parents=True, exist_ok=True)
            (folder / f"{counts[label]}.png").write_bytes(grey_png(images.read(SIDE * SIDE)))
    print(f"{destination}: {len(labels)} images")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("source", type=Path, help="the folder with the four .gz files")
    parser.add_argument(
        "destination", type=Path, help="the folder in which to create train/ and test/"
    )
    arguments = parser.parse_args()
    write_split(arguments.source, "train", 5_000, arguments.destination / "train")
    write_split(arguments.source, "t10k", 1_000, arguments.destination / "test")


if __name__ == "__main__":
    main()
