"""Trains torchvision's FCOS or the U-Net of segmentation_models_pytorch for a given time, and
prints its metrics.

    pip install torch==2.11.0 torchvision timm segmentation-models-pytorch pycocotools
    python3 libraries.py fcos BCCD --cpu-seconds 1800      # in the layout of Pascal VOC
    python3 libraries.py unet CAMVID --cpu-seconds 1800    # train, val, test: images and masks

These are baselines for Convoy. Both use AdamW, and the backbone, image size, batch size and
augmentation of the spec that `convoy new` writes. The time is the CPU time of one thread, and
covers only training: images are decoded before it starts, and evaluated after it ends.
"""

import argparse
import math
import random
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import segmentation_models_pytorch as smp
import timm
import torch
import torchvision
from compare import CELLS, coco_map
from PIL import Image
from torch import Tensor
from torch.nn import functional as F
from torchvision.models.detection.anchor_utils import AnchorGenerator
from torchvision.models.detection.backbone_utils import BackboneWithFPN
from torchvision.transforms import ColorJitter
from torchvision.transforms.functional import normalize, pil_to_tensor

WEIGHTS = "resnet18.a1_in1k"
MEAN, STD = [0.485, 0.456, 0.406], [0.229, 0.224, 0.225]
STREET_CLASSES = 11
# Width and height.
CELL_SIZE, STREET_SIZE = (320, 240), (240, 180)
BATCH, BACKBONE_RATE = 8, 0.001
JITTER = ColorJitter(0.2, 0.2, 0.2)
# An image with its target: either a mask, or one row per box (left, top, right, bottom, class).
Sample = tuple[Image.Image, Any]


def read_cells(data: Path, split: str) -> list[Sample]:
    samples = []
    for name in (data / "ImageSets/Main" / f"{split}.txt").read_text().split():
        objects = ElementTree.parse(data / "Annotations" / f"{name}.xml").iter("object")
        edges = [f"bndbox/{edge}" for edge in ("xmin", "ymin", "xmax", "ymax")]
        rows = [
            [
                *(float(one.findtext(edge, "")) for edge in edges),
                CELLS.index(one.findtext("name", "")),
            ]
            for one in objects
        ]
        samples.append(
            (Image.open(data / "JPEGImages" / f"{name}.jpg").convert("RGB"), torch.tensor(rows))
        )
    return samples


def read_streets(data: Path, split: str) -> list[Sample]:
    files = sorted((data / split / "images").glob("*.jpg"))
    return [
        (
            Image.open(file).convert("RGB"),
            Image.open(data / split / "masks" / f"{file.stem}.png").convert("L"),
        )
        for file in files
    ]


def placed(sample: Sample, size: tuple[int, int], window: tuple[int, int], scale: float) -> Sample:
    """Resizes the sample to `scale` times `size`, and returns a random crop of size `window`."""
    (image, target), scaled = sample, (round(size[0] * scale), round(size[1] * scale))
    left, top = (
        round(random.random() * (own - seen)) for own, seen in zip(scaled, window, strict=True)
    )
    canvas = Image.new("RGB", window)
    canvas.paste(image.resize(scaled, Image.Resampling.BILINEAR), (-left, -top))
    if isinstance(target, Image.Image):
        # The class STREET_CLASSES marks the pixels that loss and metrics ignore.
        mask = Image.new("L", window, STREET_CLASSES)
        mask.paste(target.resize(scaled, Image.Resampling.NEAREST), (-left, -top))
        return canvas, mask
    # Move the boxes into the crop, and keep those of which more than 20% is still visible.
    edges = target[:, :4] * scaled[0] / image.width - torch.tensor([left, top] * 2)
    seen = edges.clamp(min=0).minimum(torch.tensor(window * 2))
    stays = torchvision.ops.box_area(seen) > 0.2 * torchvision.ops.box_area(edges)
    return canvas, torch.cat([seen, target[:, 4:]], 1)[stays]


# Applies a random scale, crop, flip and colour jitter. With probability `mosaic`, the result is
# tiled from this sample and three others.
def augmented(
    sample: Sample,
    others: list[Sample],
    size: tuple[int, int],
    scales: tuple[float, float],
    mosaic: float,
) -> Sample:
    scale = math.exp(random.uniform(math.log(scales[0]), math.log(scales[1])))
    if random.random() < mosaic:
        image, rows = Image.new("RGB", size), []
        # The point (x, y) divides the image into four tiles.
        x, y = (round(side * random.uniform(0.25, 0.75)) for side in size)
        corners = [(0, 0, x, y), (x, 0, size[0], y), (0, y, x, size[1]), (x, y, *size)]
        for one, (left, top, right, bottom) in zip(
            [sample, *random.choices(others, k=3)], corners, strict=True
        ):
            tile, boxes = placed(one, size, (right - left, bottom - top), scale)
            image.paste(tile, (left, top))
            rows.append(boxes + torch.tensor([left, top, left, top, 0]))
        target: Any = torch.cat(rows)
    else:
        image, target = placed(sample, size, size, scale)
    if random.random() < 0.5:
        image = image.transpose(Image.Transpose.FLIP_LEFT_RIGHT)
        if isinstance(target, Image.Image):
            target = target.transpose(Image.Transpose.FLIP_LEFT_RIGHT)
        else:
            target[:, [0, 2]] = size[0] - target[:, [2, 0]]
    return JITTER(image), target


def pixels(samples: list[Sample]) -> Tensor:
    images = torch.stack([pil_to_tensor(image) for image, _ in samples]) / 255
    return normalize(images, MEAN, STD).contiguous(memory_format=torch.channels_last)


def masks(samples: list[Sample]) -> Tensor:
    return torch.cat([pil_to_tensor(mask) for _, mask in samples]).long()


def train(
    net: Any,
    backbone: Any,
    samples: list[Sample],
    loss: Callable[[list[Sample]], Tensor],
    head_rate: float,
    seconds: float,
) -> None:
    pretrained = set(backbone.parameters())
    groups = [
        {"params": [one for one in net.parameters() if (one in pretrained) == is_pretrained]}
        for is_pretrained in (True, False)
    ]
    optimizer = torch.optim.AdamW(groups, weight_decay=0.05, fused=True)
    net.to(memory_format=torch.channels_last).train()
    began, order, seen = time.process_time(), list[Sample](), 0
    while (progress := (time.process_time() - began) / seconds) < 1:
        for group, rate in zip(optimizer.param_groups, (BACKBONE_RATE, head_rate), strict=True):
            # Warm up linearly over the first 5% of the time, then decay along a cosine.
            group["lr"] = rate * min(0.01 + progress / 0.05, (1 + math.cos(math.pi * progress)) / 2)
        if len(order) < BATCH:
            order += random.sample(samples, len(samples))
        batch, order, seen = order[:BATCH], order[BATCH:], seen + BATCH
        optimizer.zero_grad()
        loss(batch).backward()
        torch.nn.utils.clip_grad_norm_(net.parameters(), 10)
        optimizer.step()
    print(f"{seen / len(samples):.1f} epochs in {seconds:.0f} s")
    net.eval()


def fcos(data: Path, seconds: float) -> None:
    resnet = torchvision.models.resnet18()
    resnet.load_state_dict(timm.create_model(WEIGHTS, pretrained=True).state_dict())
    # Freeze the first layers, as torchvision's own detectors and Convoy's do.
    for layer in (resnet.conv1, resnet.bn1, resnet.layer1):
        layer.requires_grad_(False)
    coarsest = torchvision.ops.feature_pyramid_network.LastLevelP6P7(256, 256)
    pyramid = BackboneWithFPN(
        resnet, {"layer2": "0", "layer3": "1", "layer4": "2"}, [128, 256, 512], 256, coarsest
    )
    anchors = AnchorGenerator(((8,), (16,), (32,), (64,), (128,)), ((1.0,),) * 5)
    # The positional arguments are the minimum and maximum side, and a mean and deviation that
    # change nothing, since `pixels` has normalised the images.
    net = torchvision.models.detection.FCOS(
        pyramid, len(CELLS), *reversed(CELL_SIZE), [0.0] * 3, [1.0] * 3, anchors, score_thresh=0.01
    )
    samples = read_cells(data, "train")

    def loss(batch: list[Sample]) -> Tensor:
        # Scales of 0.7 to 1.4, and a mosaic for half of the samples.
        batch = [augmented(one, samples, CELL_SIZE, (0.7, 1.4), 0.5) for one in batch]
        losses = net(
            list(pixels(batch)),
            [{"boxes": rows[:, :4], "labels": rows[:, 4].long()} for _, rows in batch],
        )
        return torch.stack(list(losses.values())).sum()

    train(net, resnet, samples, loss, 0.001, seconds)
    for split in ("val", "test"):
        tested = [placed(one, CELL_SIZE, CELL_SIZE, 1) for one in read_cells(data, split)]
        with torch.no_grad():
            found = [net(list(pixels([one])))[0] for one in tested]
        rows = [
            torch.cat([one["boxes"], one["labels"][:, None], one["scores"][:, None]], 1)
            for one in found
        ]
        print(
            split,
            "mAP {:.4f}, mAP50 {:.4f}".format(
                *coco_map(rows, [F.pad(truth, (0, 1)) for _, truth in tested], 1.0)
            ),
        )


def unet(data: Path, seconds: float) -> None:
    net = smp.Unet("resnet18", encoder_weights=None, classes=STREET_CLASSES)
    net.encoder.load_state_dict(timm.create_model(WEIGHTS, pretrained=True).state_dict())
    dice, samples = (
        smp.losses.DiceLoss("multiclass", ignore_index=STREET_CLASSES),
        read_streets(data, "train"),
    )

    def loss(batch: list[Sample]) -> Tensor:
        # Scales of 0.75 to 1.5, and no mosaics.
        batch = [augmented(one, samples, STREET_SIZE, (0.75, 1.5), 0) for one in batch]
        scores, truth = net(pixels(batch)).contiguous(), masks(batch)
        return F.cross_entropy(scores, truth, ignore_index=STREET_CLASSES) + dice(scores, truth)

    train(net, net.encoder, samples, loss, 0.01, seconds)
    for split in ("val", "test"):
        tested = read_streets(data, split)
        with torch.no_grad():
            found, truth = (
                torch.cat([net(pixels([one])).argmax(1) for one in tested]),
                masks(tested),
            )
        # The predicted and the true class of each labelled pixel, as (pixels, classes) booleans.
        said, true = (
            F.one_hot(mask[truth != STREET_CLASSES], STREET_CLASSES).bool()
            for mask in (found, truth)
        )
        print(split, f"mIoU {((said & true).sum(0) / (said | true).sum(0)).mean():.4f}")


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("network", choices=["fcos", "unet"])
    parser.add_argument("data", type=Path)
    parser.add_argument("--cpu-seconds", type=float, required=True)
    arguments = parser.parse_args()
    torch.set_num_threads(1)
    torch.manual_seed(0)
    random.seed(0)
    {"fcos": fcos, "unet": unet}[arguments.network](arguments.data, arguments.cpu_seconds)


if __name__ == "__main__":
    main()
