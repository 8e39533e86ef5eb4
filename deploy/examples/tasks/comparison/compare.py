"""Trains one recipe with Convoy and with plain PyTorch, on one thread each, and prints their test metrics.

    pip install torch==2.11.0 torchvision pycocotools
    PYTHONPATH=.. python3 compare.py unet|lraspp CAMVID     # train and test, each with images/*.jpg and masks/*.png
    PYTHONPATH=.. python3 compare.py detector BCCD          # in the layout of Pascal VOC

PyTorch's side shares the module alone: it reads and scales the files itself, and takes mAP from pycocotools.
"""
import argparse
import contextlib
import json
import math
import runpy
import subprocess
import tempfile
import time
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import torch
from PIL import Image
from pycocotools.coco import COCO
from pycocotools.cocoeval import COCOeval
from torch import Tensor
from torch.nn import functional as F
from torchvision.ops import batched_nms
from torchvision.transforms.functional import normalize, pil_to_tensor

BATCH, RATE = 8, 0.005
CELLS = ["Platelets", "RBC", "WBC"]


@dataclass
class Recipe:
    file: str
    classes: int
    # Width and height.
    size: tuple[int, int]
    epochs: int
    metric: str = "miou"
    splits: tuple[str, str] = ("train", "test")


RECIPES = {
    "unet": Recipe("unet.py", 11, (96, 72), 8),
    "lraspp": Recipe("lraspp.py", 11, (96, 72), 4),
    "detector": Recipe("../detection/model.py", 3, (160, 120), 10, "map", ("ImageSets/Main/train.txt", "ImageSets/Main/test.txt")),
}


def with_convoy(recipe: Recipe, data: Path, seed: int) -> tuple[float, float]:
    with tempfile.TemporaryDirectory() as folder:
        train, test = (json.dumps(str(data.resolve() / split)) for split in recipe.splits)
        Path(folder, "job.toml").write_text(f"""name = "comparison"
            model = {{ file = "net.graph" }}
            data = {{ format = "images", train = {train}, test = {test}, augment = {{ flip = true }} }}
            training = {{ epochs = {recipe.epochs}, global_batch = {BATCH}, seed = {seed} }}
            optimizer = {{ name = "adamw", learning_rate = {RATE} }}
            schedule = {{ name = "cosine" }}
            elastic = {{ max_workers = 1 }}
            checkpoints = {{ folder = "checkpoints" }}""")
        options = [f"--classes={recipe.classes}", f"--size={recipe.size[1]}x{recipe.size[0]}", f"--seed={seed}"]
        subprocess.run(["convoy", "model", "export", recipe.file, "-o", f"{folder}/net.graph", *options], check=True, stdout=subprocess.DEVNULL)
        subprocess.run(["convoy", "run", "job.toml", "--workers=1", "--summary=summary.json"], cwd=folder, check=True, stdout=subprocess.DEVNULL)
        summary = json.loads(Path(folder, "summary.json").read_text())
        return summary["metrics"][recipe.metric], summary["wall_seconds"]


def read(recipe: Recipe, data: Path, split: str) -> tuple[Tensor, Tensor]:
    if recipe.metric == "miou":
        files = sorted((data / split / "images").glob("*.jpg"))
        masks = (Image.open(data / split / "masks" / f"{file.stem}.png").resize(recipe.size, Image.Resampling.NEAREST) for file in files)
        targets = torch.cat([pil_to_tensor(mask) for mask in masks]).long()
    else:
        files = [data / "JPEGImages" / f"{name}.jpg" for name in (data / split).read_text().split()]
        targets = torch.tensor([0.0, 0, 0, 0, -100, 0]).repeat(len(files), 32, 1)
        for rows, file in zip(targets, files):
            for row, found in zip(rows, ElementTree.parse(data / "Annotations" / f"{file.stem}.xml").iter("object")):
                row[:4] = torch.tensor([float(found.findtext(f"bndbox/{edge}", "")) for edge in ("xmin", "ymin", "xmax", "ymax")]) * recipe.size[0] / 640
                row[4] = CELLS.index(found.findtext("name", ""))
    images = torch.stack([pil_to_tensor(Image.open(file).convert("RGB").resize(recipe.size, Image.Resampling.BILINEAR)) for file in files])
    return normalize(images / 255, [0.485, 0.456, 0.406], [0.229, 0.224, 0.225]), targets


def loss(net: Any, recipe: Recipe, images: Tensor, targets: Tensor) -> Tensor:
    flipped = torch.rand(len(images)) < 0.5
    images[flipped] = images[flipped].flip(-1)
    outputs = net(images.contiguous(memory_format=torch.channels_last))
    if recipe.metric == "miou":
        targets[flipped] = targets[flipped].flip(-1)
        return F.cross_entropy(outputs, targets, ignore_index=recipe.classes, reduction="none").mean()
    targets[flipped, :, 0:3:2] = recipe.size[0] - targets[flipped][..., [2, 0]]
    return net.loss(outputs, {"objects": targets}) / len(images)


def coco_map(found: Iterable[Tensor], truth: Sequence[Tensor], nms_iou: float) -> tuple[float, float]:
    """mAP and mAP50."""
    def listed(images: list[Tensor]) -> list[dict[str, Any]]:
        rows = [(image, row) for image, boxes in enumerate(images) for row in boxes.tolist() if row[4] >= 0]
        return [{"id": number, "image_id": image, "category_id": int(label), "bbox": [x, y, right - x, bottom - y], "area": 1, "iscrowd": 0, "score": score}
                for number, (image, (x, y, right, bottom, label, score)) in enumerate(rows, 1)]

    kept = [boxes[batched_nms(boxes[:, :4], boxes[:, 5], boxes[:, 4], nms_iou)[:100]] for boxes in found]
    with contextlib.redirect_stdout(None):
        coco = COCO()
        images, categories = ([{"id": number} for number in range(len(items))] for items in (truth, CELLS))
        coco.dataset = {"info": {}, "images": images, "categories": categories, "annotations": listed(list(truth))}
        coco.createIndex()
        evaluation = COCOeval(coco, coco.loadRes(listed(kept)), "bbox")
        evaluation.evaluate()
        evaluation.accumulate()
        evaluation.summarize()
    return float(evaluation.stats[0]), float(evaluation.stats[1])


def with_pytorch(recipe: Recipe, data: Path, seed: int) -> tuple[float, float]:
    began = time.monotonic()
    (images, targets), (tested, truth) = (read(recipe, data, split) for split in recipe.splits)
    torch.manual_seed(seed)
    net, steps = runpy.run_path(recipe.file)["model"](recipe.classes), math.ceil(len(images) / BATCH)
    optimizer = torch.optim.AdamW(net.parameters(), RATE, weight_decay=0)
    schedule = torch.optim.lr_scheduler.CosineAnnealingLR(optimizer, recipe.epochs * steps)
    for _ in range(recipe.epochs):
        for batch in torch.randperm(len(images)).tensor_split(steps):
            optimizer.zero_grad()
            loss(net, recipe, images[batch], targets[batch]).backward()
            optimizer.step()
            schedule.step()
    with torch.no_grad():
        outputs = torch.cat([net.eval()(part) for part in tested.split(BATCH)])
    if recipe.metric == "map":
        return coco_map(net.predict(outputs)["objects"], list(truth), 0.5)[0], time.monotonic() - began
    said, true = (F.one_hot(mask[truth != recipe.classes], recipe.classes) for mask in (outputs.argmax(1), truth))
    return float(((said & true).sum(0) / (said | true).sum(0)).mean()), time.monotonic() - began


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("recipe", choices=RECIPES)
    parser.add_argument("data", type=Path)
    parser.add_argument("--rounds", type=int, default=7, help="number of rounds, each with its own seed (default: 7)")
    arguments = parser.parse_args()
    recipe = RECIPES[arguments.recipe]
    torch.set_num_threads(1)
    contenders = [("Convoy", with_convoy), ("PyTorch", with_pytorch)]
    for seed in range(1, arguments.rounds + 1):
        for name, train in contenders if seed % 2 else contenders[::-1]:
            value, seconds = train(recipe, arguments.data, seed)
            print(f"seed {seed}, {name}: {recipe.metric} {value:.4f} in {seconds:.1f} s", flush=True)


if __name__ == "__main__":
    main()
