"""A tiny dense detector on Parquet files with boxes, in the layout of Hugging Face's datasets."""

import io
from pathlib import Path

import torch
from PIL import Image
from shapes import CLASSES, SIZE, Shapes
from torch import nn
from torch.nn.functional import cross_entropy, l1_loss
from torchvision.ops import box_iou
from torchvision.transforms.functional import pil_to_tensor, to_pil_image

STRIDE = 16
BACKGROUND = CLASSES
# This is outside the state, so each checkpoint checks `loss` and `evaluate` on a batch.
CALLS = {"loss": 0}


def write_files(folder, files, rows):
    """One row in 100 has no boxes, and one in 500 a truncated image."""
    import pyarrow.parquet

    for split, count in (("train", files), ("test", 1)):
        shapes = Shapes(count * rows, train=split == "train")
        for number in range(count):
            indexes = range(number * rows, (number + 1) * rows)
            table = pyarrow.Table.from_pylist([to_row(index, *shapes[index]) for index in indexes])
            path = Path(folder, f"{split}-{number:05}.parquet")
            pyarrow.parquet.write_table(table, path, row_group_size=10)


def to_row(index, image, target):
    file = io.BytesIO()
    to_pil_image(image).save(file, "PNG")
    png = file.getvalue()[:1000] if index % 500 == 7 else file.getvalue()
    count = 0 if index % 100 == 3 else None
    objects = {
        "bbox": target["boxes"][:count].tolist(),
        "category": target["labels"][:count].tolist(),
    }
    return {"image": {"bytes": png, "path": f"{index}.png"}, "objects": objects}


def validation_decode(sample):
    objects = sample["objects"]
    if not objects["bbox"]:
        return None
    image = pil_to_tensor(Image.open(io.BytesIO(sample["image"]["bytes"]))) / 255
    target = {"boxes": torch.tensor(objects["bbox"]), "labels": torch.tensor(objects["category"])}
    return image, target


def decode(sample):
    decoded = validation_decode(sample)
    if decoded is None or torch.rand(()) < 0.5:
        return decoded
    image, target = decoded
    target["boxes"][:, [0, 2]] = SIZE - target["boxes"][:, [2, 0]]
    return image.flip(-1), target


def collate(samples):
    return torch.stack([image for image, _ in samples]), [target for _, target in samples]


def model():
    """Each cell predicts a class, and a box relative to its corner."""
    return nn.Sequential(
        nn.Conv2d(3, 16, 4, stride=4),
        nn.BatchNorm2d(16),
        nn.ReLU(),
        nn.Conv2d(16, 32, 12, stride=4, padding=4),
        nn.ReLU(),
        nn.Conv2d(32, CLASSES + 1 + 4, 1),
    )


def optimizer(model, steps):
    return torch.optim.AdamW(model.parameters(), 0.003)


def predict(model, images, targets):
    """Returns all class scores and their targets, and the true and the predicted boxes."""
    outputs = model(images).permute(0, 2, 3, 1)
    boxes = torch.cat([target["boxes"] for target in targets])
    counts = torch.tensor([len(target["boxes"]) for target in targets])
    rows = torch.arange(len(targets)).repeat_interleave(counts)
    cells = ((boxes[:, :2] + boxes[:, 2:]) / 2 // STRIDE).long()
    classes = torch.full(outputs.shape[:3], BACKGROUND)
    classes[rows, cells[:, 1], cells[:, 0]] = torch.cat([target["labels"] for target in targets])
    offsets = outputs[rows, cells[:, 1], cells[:, 0], -4:]
    predicted = (offsets + cells.repeat(1, 2)) * STRIDE
    return outputs[..., :-4].flatten(0, 2), classes.flatten(), boxes, predicted


def loss(model, batch, progress):
    CALLS["loss"] += 1
    scores, classes, boxes, predicted = predict(model, *batch)
    return cross_entropy(scores, classes) + l1_loss(predicted, boxes) / STRIDE


def evaluate(model, batch):
    _, _, boxes, predicted = predict(model, *batch)
    return {"iou": (box_iou(boxes, predicted).diagonal().sum(), len(boxes))}
