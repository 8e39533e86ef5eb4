"""Detection with anchors."""
from typing import ClassVar

import torch
from layers import Named, backbone, block
from torch import Tensor, nn
from torch.nn import functional as F

STRIDE_PX = 8
ANCHORS_PX = (12.0, 24.0, 48.0)
CANDIDATES = 300


def edges(boxes: Tensor) -> Tensor:
    """From centre and size to left, top, right and bottom."""
    return torch.cat([boxes[..., :2] - boxes[..., 2:] / 2, boxes[..., :2] + boxes[..., 2:] / 2], -1)


def iou(one: Tensor, other: Tensor) -> Tensor:
    both = (torch.minimum(one[..., 2:], other[..., 2:]) - torch.maximum(one[..., :2], other[..., :2])).clamp(min=0).prod(-1)
    return both / ((one[..., 2:] - one[..., :2]).prod(-1) + (other[..., 2:] - other[..., :2]).prod(-1) - both)


def by_anchor(maps: Tensor) -> tuple[Tensor, Tensor, Tensor]:
    """Centre and size of all anchors, and for each the offset to its box and the scores of the classes."""
    rows, columns = ((torch.arange(side, device=maps.device) + 0.5) * STRIDE_PX for side in maps.shape[2:])
    y, x, size = torch.cartesian_prod(rows, columns, maps.new_tensor(ANCHORS_PX)).unbind(1)
    said = maps.permute(0, 2, 3, 1).reshape(maps.shape[0], size.shape[0], -1)
    # Nearly all anchors are background, so scores begin low.
    return torch.stack([x, y, size, size], 1), said[..., :4], said[..., 4:] - 4


class Net(nn.Sequential):
    targets: ClassVar = {"objects": {"kind": "boxes", "length": 32}}

    def __init__(self, classes: int) -> None:
        super().__init__(backbone(), block(64, 64), nn.Conv2d(64, len(ANCHORS_PX) * (4 + classes), 3, padding=1))

    def loss(self, maps: Tensor, targets: Named) -> Tensor:
        (anchors, offsets, scores), boxes = by_anchor(maps), targets["objects"]
        overlaps = iou(edges(anchors)[None, :, None], boxes[:, None, :, :4]) * ((boxes[..., 4] >= 0) & (boxes[..., 5] == 0))[:, None]
        # Each box gets its best anchor, however badly that fits.
        best, index = (overlaps + ((overlaps == overlaps.amax(1, keepdim=True)) & (overlaps > 0))).max(2)
        own, is_object = boxes.gather(1, index[..., None].expand(-1, -1, 6)), best >= 0.5
        wanted = ((own[..., 4:5] == torch.arange(scores.shape[2], device=maps.device)) & is_object[..., None]).float()
        focal = F.binary_cross_entropy_with_logits(scores, wanted, reduction="none") * (scores.sigmoid() - wanted).square()
        shift = ((own[..., :2] + own[..., 2:4]) / 2 - anchors[:, :2]) / anchors[:, 2:]
        growth = ((own[..., 2:4] - own[..., :2]).clamp(min=1) / anchors[:, 2:]).log()
        each = focal.sum(2) + is_object * (offsets - torch.cat([shift, growth], 2)).abs().sum(2)
        is_annotated = boxes[:, 0, 0] >= 0
        return (is_annotated * each.sum(1) / is_object.sum(1).clamp(min=1)).sum()

    def predict(self, maps: Tensor) -> Named:
        anchors, offsets, scores = by_anchor(maps)
        boxes = edges(torch.cat([anchors[:, :2] + offsets[..., :2] * anchors[:, 2:], offsets[..., 2:].exp() * anchors[:, 2:]], 2))
        score, label = scores.sigmoid().max(2, keepdim=True)
        surest = score.topk(min(CANDIDATES, score.shape[1]), 1).indices
        return {"objects": torch.cat([boxes, label, score], 2).gather(1, surest.expand(-1, -1, 6))}


def model(classes: int) -> nn.Module:
    return Net(classes)
