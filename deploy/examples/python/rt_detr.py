"""RT-DETR from Hugging Face's transformers, with its own matching and loss. Reports mAP.

pip install transformers scipy torchvision torchmetrics pycocotools
convoy run rt_detr.toml --workers 2
"""

from typing import Any

import torch
from shapes import CLASSES, SIZE, Shapes, Target
from torch import Tensor, nn
from torchmetrics.detection import MeanAveragePrecision
from torchvision.ops import box_convert
from transformers import RTDetrConfig, RTDetrForObjectDetection, RTDetrResNetConfig


def dataset(samples: int = 512) -> Shapes:
    return Shapes(samples, train=True)


def validation_dataset(validation_samples: int = 32) -> Shapes:
    return Shapes(validation_samples, train=False)


def collate(samples: list[tuple[Tensor, Target]]) -> dict[str, Any]:
    labels = [
        {
            "class_labels": target["labels"],
            "boxes": box_convert(target["boxes"], "xyxy", "cxcywh") / SIZE,
        }
        for _, target in samples
    ]
    return {"pixel_values": torch.stack([image for image, _ in samples]), "labels": labels}


def model(width: int = 64) -> nn.Module:
    # Sized for a CPU. To fine-tune, return RTDetrForObjectDetection.from_pretrained(...).train().
    backbone = RTDetrResNetConfig(
        embedding_size=width,
        hidden_sizes=[width] * 4,
        depths=[1] * 4,
        layer_type="basic",
        out_indices=[2, 3, 4],
    )
    encoder = {
        "encoder_in_channels": [width] * 3,
        "encoder_hidden_dim": width,
        "encoder_ffn_dim": 2 * width,
    }
    decoder = {
        "decoder_in_channels": [width] * 3,
        "d_model": width,
        "decoder_ffn_dim": 2 * width,
        "decoder_layers": 2,
        "num_queries": 16,
        "num_denoising": 8,
    }
    return RTDetrForObjectDetection(
        RTDetrConfig(
            backbone_config=backbone,
            freeze_backbone_batch_norms=False,
            num_labels=CLASSES,
            **encoder,
            **decoder,
        )
    )


def loss(model: nn.Module, batch: dict[str, Any], progress: Any) -> Tensor:
    return model(**batch).loss


def optimizer(model: nn.Module, steps: int, learning_rate: float = 2e-3) -> tuple[Any, Any]:
    weights = [parameter for parameter in model.parameters() if parameter.dim() > 1]
    others = [parameter for parameter in model.parameters() if parameter.dim() <= 1]
    adamw = torch.optim.AdamW([{"params": weights}, {"params": others, "weight_decay": 0.0}])
    return adamw, torch.optim.lr_scheduler.OneCycleLR(adamw, learning_rate, total_steps=steps)


def metrics() -> MeanAveragePrecision:
    return MeanAveragePrecision(box_format="cxcywh")


def evaluate(
    model: nn.Module, batch: dict[str, Any], metrics: MeanAveragePrecision
) -> dict[str, Tensor]:
    output = model(**batch)
    scores, labels = output.logits.sigmoid().max(dim=-1)
    found = [
        {"boxes": boxes * SIZE, "scores": scores[index], "labels": labels[index]}
        for index, boxes in enumerate(output.pred_boxes)
    ]
    metrics.update(
        found,
        [
            {"boxes": target["boxes"] * SIZE, "labels": target["class_labels"]}
            for target in batch["labels"]
        ],
    )
    return {"loss": output.loss}


def summarize(metrics: MeanAveragePrecision) -> dict[str, Tensor]:
    return {"box_map": metrics.compute()["map"]}
