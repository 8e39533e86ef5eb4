"""Distillation."""
from typing import ClassVar

from layers import Named, encoder
from safetensors.torch import load_file
from torch import Tensor, nn
from torch.nn import functional as F

TEMPERATURE = 4


class Net(nn.Module):
    targets: ClassVar = {"label": "class"}

    def __init__(self, classes: int) -> None:
        super().__init__()
        self.teacher = encoder(classes).requires_grad_(False)
        self.teacher.load_state_dict(load_file("teacher.safetensors"))
        self.student = encoder(classes, width=4)

    def train(self, mode: bool = True) -> "Net":
        super().train(mode).teacher.eval()
        return self

    def forward(self, images: Tensor) -> Named:
        return {"student": self.student(images), "teacher": self.teacher(images)}

    def loss(self, outputs: Named, targets: Named) -> Tensor:
        student, teacher = ((outputs[name] / TEMPERATURE).log_softmax(1) for name in ("student", "teacher"))
        soft = F.kl_div(student, teacher, reduction="sum", log_target=True)
        return TEMPERATURE**2 * soft + F.cross_entropy(outputs["student"], targets["label"], reduction="sum")

    def predict(self, outputs: Named) -> Named:
        return {"label": outputs["student"]}


def model(classes: int) -> nn.Module:
    return Net(classes)
