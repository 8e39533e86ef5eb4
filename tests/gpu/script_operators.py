"""Trains one of three tiny detectors of `transformers` on noise. All use `grid_sample`."""

import torch
import transformers

SIDE = 64
CLASSES = 3
# The stand-in has no fused attention.
COMMON = {"num_labels": CLASSES, "attn_implementation": "eager"}


class Strict(torch.autograd.Function):
    """A function in Python may contain fused attention, so Convoy stays in strict mode, unless an
    operator has no deterministic kernel.
    """

    @staticmethod
    def forward(context, value):
        return value.clone()

    @staticmethod
    def backward(context, gradient):
        return gradient


def backbone(*stages):
    return transformers.ResNetConfig(
        embedding_size=8,
        hidden_sizes=[8] * 4,
        depths=[1] * 4,
        layer_type="basic",
        out_indices=list(stages),
    )


def rt_detr():
    config = transformers.RTDetrConfig(
        backbone_config=transformers.RTDetrResNetConfig(
            embedding_size=8, hidden_sizes=[8] * 4, depths=[1] * 4, out_indices=[2, 3, 4]
        ),
        encoder_in_channels=[8] * 3,
        encoder_hidden_dim=16,
        encoder_ffn_dim=16,
        encoder_attention_heads=2,
        d_model=16,
        decoder_in_channels=[16] * 3,
        decoder_ffn_dim=16,
        decoder_attention_heads=2,
        decoder_layers=2,
        num_queries=6,
        num_denoising=4,
        **COMMON,
    )
    return transformers.RTDetrForObjectDetection(config)


def deformable_detr():
    config = transformers.DeformableDetrConfig(
        backbone_config=backbone(3, 4),
        num_feature_levels=2,
        d_model=32,
        encoder_layers=1,
        encoder_ffn_dim=16,
        encoder_attention_heads=2,
        decoder_layers=2,
        decoder_ffn_dim=16,
        decoder_attention_heads=2,
        num_queries=6,
        **COMMON,
    )
    return transformers.DeformableDetrForObjectDetection(config)


def mask2former():
    config = transformers.Mask2FormerConfig(
        backbone_config=backbone(1, 2, 3, 4),
        feature_size=32,
        mask_feature_size=32,
        hidden_dim=32,
        encoder_layers=1,
        encoder_feedforward_dim=16,
        decoder_layers=2,
        dim_feedforward=16,
        num_attention_heads=2,
        num_queries=6,
        train_num_points=32,
        **COMMON,
    )
    return transformers.Mask2FormerForUniversalSegmentation(config)


def dataset():
    generator = torch.Generator().manual_seed(0)
    images = torch.randn(40, 3, SIDE, SIDE, generator=generator)
    classes = torch.randint(CLASSES, (40, 2), generator=generator)
    boxes = 0.2 + 0.3 * torch.rand(40, 2, 4, generator=generator)
    return torch.utils.data.TensorDataset(images, classes, boxes)


def model(detector="rt_detr"):
    return globals()[detector]()


def loss(model, batch, progress):
    images, classes, boxes = batch
    if model.config.model_type == "mask2former":
        masks = (images[:, :2] > 0).float()
        outputs = model(images, mask_labels=list(masks), class_labels=list(classes))
        return Strict.apply(outputs.loss)
    labels = [
        {"class_labels": own_classes, "boxes": own_boxes}
        for own_classes, own_boxes in zip(classes, boxes, strict=True)
    ]
    return Strict.apply(model(images, labels=labels).loss)


def optimizer(model, steps):
    return torch.optim.AdamW(model.parameters(), 1e-3)


def after_step(model, progress):
    # Convoy turns this off when it leaves strict mode.
    assert torch.backends.cuda.flash_sdp_enabled()
