"""Draws a small dataset of circles, squares and triangles, with a folder for each class."""

import random
import sys
from pathlib import Path

from PIL import Image, ImageDraw

SIDE = 32
# A polygon with many corners passes for a circle.
CORNERS = {"circle": 32, "square": 4, "triangle": 3}
IMAGES_PER_CLASS = {"train": 400, "val": 50, "test": 50}


def make_images(folder: Path) -> None:
    rng = random.Random(0)
    for split, count in IMAGES_PER_CLASS.items():
        for shape, corners in CORNERS.items():
            (folder / split / shape).mkdir(parents=True, exist_ok=True)
            for index in range(count):
                image = Image.new("RGB", (SIDE, SIDE), tuple(rng.randrange(80) for _ in range(3)))
                circle = (rng.uniform(14, 18), rng.uniform(14, 18), rng.uniform(10, 13))
                colour = tuple(rng.randrange(150, 256) for _ in range(3))
                ImageDraw.Draw(image).regular_polygon(
                    circle, corners, rotation=rng.uniform(-15, 15), fill=colour
                )
                image.save(folder / split / shape / f"{index}.png")


if __name__ == "__main__":
    make_images(Path(sys.argv[1]))
