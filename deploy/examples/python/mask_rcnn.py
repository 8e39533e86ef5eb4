"""torchvision's Mask R-CNN on a ResNet-18. Reports the mAP of boxes and masks.

pip install torchvision torchmetrics pycocotools
convoy run mask_rcnn.toml --workers 2
"""

from typing import Any

import torch
from shapes import CLASSES, SIZE, Shapes, Target
from torch import Tensor, nn
from torchmetrics.detection import MeanAveragePrecision
from torchvision.models import resnet18
from torchvision.models.detection import anchor_utils, backbone_utils, faster_rcnn, mask_rcnn

Batch = tuple[list[Tensor], list[Target]]


def dataset(samples: int = 256) -> Shapes:
    return Shapes(samples, train=True)


def validation_dataset(validation_samples: int = 32) -> Shapes:
    return Shapes(validation_samples, train=False)


def collate(samples: list[tuple[Tensor, Target]]) -> Batch:
    # torchvision reserves label 0 for the background.
    return [image for image, _ in samples], [
        target | {"labels": target["labels"] + 1} for _, target in samples
    ]


def model(width: int = 32) -> nn.Module:
    # Sized for a CPU. For photos, return torchvision's maskrcnn_resnet50_fpn(num_classes=...).
    return mask_rcnn.MaskRCNN(
        backbone_utils.BackboneWithFPN(
            resnet18(), {"layer1": "0", "layer2": "1"}, [64, 128], width
        ),
        min_size=SIZE,
        max_size=SIZE,
        rpn_anchor_generator=anchor_utils.AnchorGenerator(
            [[16], [24], [32]], [[0.5, 1.0, 2.0]] * 3
        ),
        rpn_post_nms_top_n_train=64,
        rpn_post_nms_top_n_test=16,
        box_batch_size_per_image=32,
        box_head=faster_rcnn.TwoMLPHead(width * 7 * 7, 4 * width),
        box_predictor=faster_rcnn.FastRCNNPredictor(4 * width, CLASSES + 1),
        mask_head=mask_rcnn.MaskRCNNHeads(width, [width, width], dilation=1),
        mask_predictor=mask_rcnn.MaskRCNNPredictor(width, width, CLASSES + 1),
    )


def loss(model: nn.Module, batch: Batch, progress: Any) -> Tensor:
    return sum(model(*batch).values())


def optimizer(model: nn.Module, steps: int, learning_rate: float = 1e-3) -> tuple[Any, Any]:
    adamw = torch.optim.AdamW(model.parameters(), learning_rate)
    return adamw, torch.optim.lr_scheduler.CosineAnnealingLR(adamw, steps)


def metrics() -> MeanAveragePrecision:
    return MeanAveragePrecision(iou_type=("bbox", "segm"))


def evaluate(model: nn.Module, batch: Batch, metrics: MeanAveragePrecision) -> None:
    images, targets = batch
    metrics.update(
        [found | {"masks": found["masks"][:, 0] > 0.5} for found in model(images)], targets
    )


def summarize(metrics: MeanAveragePrecision) -> dict[str, Tensor]:
    results = metrics.compute()
    return {"box_map": results["bbox_map"], "mask_map": results["segm_map"]}
