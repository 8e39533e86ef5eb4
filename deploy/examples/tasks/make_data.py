"""Draws a small dataset into the folder `data`, with `train` and `test`: python3 make_data.py scenes|shapes|digits|sentences|video"""
import argparse
import json
import random
from collections.abc import Callable
from pathlib import Path
from typing import Any

from PIL import Image, ImageDraw, ImageFont

CORNERS = {"circle": 32, "square": 4, "triangle": 3}
COLOURS = {"red": (230, 60, 50), "green": (60, 200, 80), "blue": (70, 110, 240)}
SPLITS = {"train": 1_200, "test": 200}
SCENE_PX = 48

Row = dict[str, Any]


def noise(width: int, height: int) -> Image.Image:
    return Image.frombytes("RGB", (width, height), random.randbytes(3 * width * height)).point(lambda value: value // 5)


def outline(side: int, shape: str, x: float, y: float, radius: float) -> Image.Image:
    mask = Image.new("L", (side, side))
    ImageDraw.Draw(mask).regular_polygon((x, y, radius), CORNERS[shape], rotation=random.uniform(-15, 15), fill=255)
    return mask


def saved(image: Image.Image, folder: Path, name: str) -> str:
    (folder / name).parent.mkdir(parents=True, exist_ok=True)
    image.save(folder / name)
    return name


def scenes(folder: Path, name: str) -> Row:
    """One to three shapes of different colours, with every kind of target."""
    image, mask, instances = noise(SCENE_PX, SCENE_PX), *(Image.new("L", (SCENE_PX, SCENE_PX)) for _ in range(2))
    colours, boxes = random.sample(list(COLOURS), random.randint(1, 3)), []
    names = random.choices(list(CORNERS), k=len(colours))
    places = random.sample([(13, 13), (35, 13), (13, 35), (35, 35)], len(colours))
    for number, (shape, colour, (x, y)) in enumerate(zip(names, colours, places), 1):
        drawn = outline(SCENE_PX, shape, x + random.uniform(-3, 3), y + random.uniform(-3, 3), random.uniform(7, 10))
        image.paste(COLOURS[colour], mask=drawn)
        mask.paste(1 + list(CORNERS).index(shape), mask=drawn)
        instances.paste(number, mask=drawn)
        left, top, right, bottom = drawn.getbbox() or (0, 0, 0, 0)
        boxes.append([left, top, right - left, bottom - top])
    return {"file_name": saved(image, folder, f"images/{name}"), "mask": saved(mask, folder, f"masks/{name}"),
            "instances": saved(instances, folder, f"instances/{name}"), "labels": sorted(set(names)), "objects": {"bbox": boxes, "category": names},
            "question": f"what is {colours[0]}?", "answer": names[0]}


def shapes(folder: Path, name: str) -> Row:
    """One shape of any colour."""
    image, shape = noise(32, 32), random.choice(list(CORNERS))
    drawn = outline(32, shape, random.uniform(13, 19), random.uniform(13, 19), random.uniform(9, 13))
    image.paste(tuple(random.randint(110, 255) for _ in range(3)), mask=drawn)
    return {"file_name": saved(image, folder, f"images/{name}"), "label": shape}


def digits(folder: Path, name: str) -> Row:
    image, text = noise(64, 16), "".join(random.choices("0123456789", k=random.randint(2, 6)))
    ImageDraw.Draw(image).text((random.randint(1, 10), random.randint(-2, 0)), text, fill="white", font=ImageFont.load_default(14))
    return {"file_name": saved(image, folder, f"images/{name}"), "text": text}


def sentences(_folder: Path, _name: str) -> Row:
    is_good, is_negated = random.random() < 0.5, random.random() < 0.3
    word = random.choice(["great", "sharp", "quick", "sturdy"] if is_good else ["poor", "blurry", "slow", "flimsy"])
    thing = random.choice(["the lens", "this camera", "my new tripod", "its screen"])
    return {"text": f"{thing} is {'not ' * is_negated}{word}", "label": "positive" if is_good != is_negated else "negative"}


def video(folder: Path, name: str) -> Row:
    """Scenes to train on, and the frames of a video in which two shapes pass each other."""
    frame = int(Path(name).stem)
    if folder.name == "test" and frame < 20:
        image = noise(SCENE_PX, SCENE_PX)
        image.paste(COLOURS["red"], mask=outline(SCENE_PX, "circle", 13 + frame, 13, 9))
        image.paste(COLOURS["blue"], mask=outline(SCENE_PX, "square", 35 - frame, 35, 9))
        saved(image, folder.parent, f"frames/{name}")
    return scenes(folder, name)


def main() -> None:
    kinds: dict[str, Callable[[Path, str], Row]] = {make.__name__: make for make in (scenes, shapes, digits, sentences, video)}
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("kind", choices=kinds)
    make = kinds[parser.parse_args().kind]
    random.seed(1)
    for split, count in SPLITS.items():
        folder = Path("data") / split
        folder.mkdir(parents=True, exist_ok=True)
        (folder / "metadata.jsonl").write_text("".join(json.dumps(make(folder, f"{number:04}.png")) + "\n" for number in range(count)))


if __name__ == "__main__":
    main()
