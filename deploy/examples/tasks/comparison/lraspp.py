"""torchvision's LR-ASPP for CamVid, with random weights."""
from typing import ClassVar

from torch import Tensor, nn
from torchvision.models.segmentation import lraspp_mobilenet_v3_large


class Net(nn.Sequential):
    targets: ClassVar = {"mask": {"kind": "mask", "ignore": 11}}

    def forward(self, images: Tensor) -> Tensor:
        return self[0](images)["out"]


def model(classes: int) -> nn.Module:
    net = Net(lraspp_mobilenet_v3_large(weights_backbone=None, num_classes=classes))
    for layer in net.modules():
        if isinstance(layer, nn.BatchNorm2d):
            # With its own 0.01, the statistics lag behind a short training.
            layer.momentum = 0.1
    return net
