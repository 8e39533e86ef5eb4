"""Modules with state, hooks and unusual outputs, for worker/graph-training/src/tests/modules.rs.

A class whose docstring begins with "Refused: " must be refused with those words, and with its line
that ends in `# here`. All others must train. The tests append a function `model`.
"""

import copy
import itertools
import random
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional as F

CALLS = 0


class Plain(nn.Module):
    """The others change one thing of it."""

    def __init__(self, classes: int) -> None:
        super().__init__()
        self.conv, self.head = nn.Conv2d(1, 6, 3), nn.Linear(6, classes)
        self.setup()

    def setup(self) -> None:
        pass

    def change(self, x: Tensor) -> Tensor:
        return x

    def features(self, images: Tensor) -> Tensor:
        return self.change(self.conv(images).tanh().mean((2, 3)))

    def forward(self, images: Tensor) -> Any:
        return self.head(self.features(images))


class SumLoss(Plain):
    """What `MeanLoss` and `Auxiliary` must equal."""

    def loss(self, scores: Tensor, labels: Tensor) -> Tensor:
        return F.cross_entropy(scores, labels, reduction="sum")


class MeanLoss(Plain):
    """With a metric that is a mean."""

    def setup(self) -> None:
        self.loss = nn.CrossEntropyLoss()

    def metrics(self, scores: Tensor, labels: Tensor) -> dict[str, Tensor]:
        return {"right": scores.argmax(1).eq(labels).float().mean()}


class Auxiliary(Plain):
    """Its loss is that of the scores, from other outputs."""

    def forward(self, images: Tensor) -> Any:
        scores = super().forward(images)
        return (
            (scores, {"negated": -scores, "half": scores.new_tensor(0.5)})
            if self.training
            else scores
        )

    def loss(self, outputs: Any, labels: Tensor) -> Tensor:
        scores, others = outputs
        return others["half"] * (
            F.cross_entropy(scores, labels) + F.cross_entropy(-others["negated"], labels)
        )


class CounterAndTeacher(Plain):
    """A counter that is computed with, and frozen weights that follow the trained ones."""

    def setup(self) -> None:
        self.register_buffer("ticks", torch.tensor(0))
        self.teacher = copy.deepcopy(self.head).requires_grad_(False)

    def forward(self, images: Tensor) -> Tensor:
        x = self.features(images)
        if not self.training:
            return self.teacher(x)
        self.ticks.add_(1)
        with torch.no_grad():
            self.teacher.weight.lerp_(self.head.weight, 0.5)
        self.teacher.bias.data.copy_(self.head.bias.data)
        return self.head(torch.where(self.ticks % 2 == 0, x, x.detach()))


class FrozenByNoGrad(Plain):
    """Its convolution gets no gradient."""

    def features(self, images: Tensor) -> Tensor:
        with torch.no_grad():
            return super().features(images)


class Harmless(Plain):
    """Records, observes, clamps, names a GPU and changes its images; its training_step is the
    default.
    """

    def setup(self) -> None:
        self.calls, self.sizes = 0, []
        self.conv.weight.register_hook(lambda gradient: setattr(self, "seen", gradient))

    def features(self, images: Tensor) -> Tensor:
        self.calls += 1
        self.sizes.append(images.ndim)
        with torch.no_grad():
            self.head.weight.clamp_(-0.3, 0.3)
        self.last = super().features(images.cuda().mul_(2))
        return self.last

    def training_step(self, batch: Any, _index: int) -> Tensor:
        return F.cross_entropy(self(batch[0]), batch[1])


class OneLogit(Plain):
    """Its squeeze() would also remove a batch of one."""

    def setup(self) -> None:
        self.head = nn.Linear(6, 1)

    def forward(self, images: Tensor) -> Tensor:
        return super().forward(images).squeeze()

    def loss(self, logits: Tensor, labels: Tensor) -> Tensor:
        return F.binary_cross_entropy_with_logits(logits, labels.float())


class Segmenter(Plain):
    """Declares nothing, and answers as torchvision's do."""

    def setup(self) -> None:
        self.head = nn.ConvTranspose2d(6, self.head.out_features, 3)

    def forward(self, images: Tensor) -> dict[str, Tensor]:
        return {"out": self.head(self.conv(images))}


class ParameterHook(Plain):
    """Refused: this hook changes a gradient"""

    def setup(self) -> None:
        self.head.bias.register_hook(lambda gradient: gradient.clamp(-1e3, 1e3))  # here


class ActivationHook(Plain):
    """Refused: this hook changes a gradient"""

    def change(self, x: Tensor) -> Tensor:
        if x.requires_grad:
            x.register_hook(torch.neg)  # here
        return x


class LayerHook(Plain):
    """Refused: this hook changes a gradient"""

    def setup(self) -> None:
        def halve(_layer: nn.Module, inputs: tuple[Tensor], _outputs: Any) -> tuple[Tensor]:
            return (inputs[0] / 2,)

        self.head.register_full_backward_hook(halve)  # here


class Reversal(Plain):
    """Refused: autograd.Function"""

    class Reverse(torch.autograd.Function):
        forward = staticmethod(lambda _context, x: x.clone())
        backward = staticmethod(lambda _context, gradient: -gradient)  # here

    def change(self, x: Tensor) -> Tensor:
        return self.Reverse.apply(x)


class LateSwitch(Plain):
    """Refused: self.schedule['step'] changes from step to step"""

    def setup(self) -> None:
        self.schedule = {"step": 0}

    def change(self, x: Tensor) -> Tensor:
        self.schedule["step"] += 1  # here
        return x if self.schedule["step"] < 10_000 else 2 * x


class GlobalInLoss(Plain):
    """Refused: CALLS changes from step to step"""

    def loss(self, scores: Tensor, labels: Tensor) -> Tensor:
        global CALLS
        CALLS += 1  # here
        return F.cross_entropy(scores, labels, label_smoothing=0.1 * (CALLS > 10_000))


class Iterator(Plain):
    """Refused: self.clock changes from step to step"""

    def setup(self) -> None:
        self.clock = itertools.count()

    def change(self, x: Tensor) -> Tensor:
        return x * (next(self.clock) < 10_000)  # here


class TensorAttribute(Plain):
    """Refused: self.shift changes from step to step"""

    def setup(self) -> None:
        self.shift = torch.zeros(6)

    def change(self, x: Tensor) -> Tensor:
        self.shift.lerp_(x.detach().mean(0), 0.1)  # here
        return x - self.shift


class RareDraw(Plain):
    """Refused: draw random numbers with torch"""

    def change(self, x: Tensor) -> Tensor:
        return -x if self.training and random.random() < 1e-9 else x  # here


class AssignedBuffer(Plain):
    """Refused: peak changes by assignment"""

    def setup(self) -> None:
        self.register_buffer("peak", torch.ones(6))

    def change(self, x: Tensor) -> Tensor:
        if self.training:
            self.peak = self.peak + x.detach().amax(0)  # here
        return x / self.peak


class AssignedData(Plain):
    """Refused: a write to `.data` of conv.bias"""

    def change(self, x: Tensor) -> Tensor:
        self.conv.bias.data = self.conv.bias.data.clamp(min=0)  # here
        return x


class ShrinkingParameter(Plain):
    """Refused: changes the trained parameter head.weight"""

    def change(self, x: Tensor) -> Tensor:
        if self.training:
            self.head.weight.detach().mul_(0.99)  # here
        return x


class FirstPass(Plain):
    """Refused: head.bias is set in the first pass only"""

    is_set = False

    def change(self, x: Tensor) -> Tensor:
        if not self.is_set:
            self.head.bias.data.fill_(x.detach().mean())  # here
            self.is_set = True
        return x


class CountsEvaluations(Plain):
    """Refused: forward() in evaluation changes ticks"""

    def setup(self) -> None:
        self.register_buffer("ticks", torch.tensor(0))

    def change(self, x: Tensor) -> Tensor:
        return x / self.ticks.add_(1)  # here


class CountsSamples(Plain):
    """Refused: depends on the samples"""

    def setup(self) -> None:
        self.register_buffer("seen", torch.tensor(0))

    def change(self, x: Tensor) -> Tensor:
        if self.training:
            self.seen.add_(x.shape[0])  # here
        return x


class Synchronised(Plain):
    """Refused: is a SyncBatchNorm"""

    def setup(self) -> None:
        layers = nn.Sequential(self.conv, nn.BatchNorm2d(6))
        self.conv = nn.SyncBatchNorm.convert_sync_batchnorm(layers)  # here


class Cumulative(Plain):
    """Refused: momentum=None"""

    def setup(self) -> None:
        self.conv = nn.Sequential(self.conv, nn.BatchNorm2d(6, momentum=None))  # here


class TrainingStep(Plain):
    """Refused: workers don't call training_step()"""

    def training_step(self, batch: Any, _index: int) -> Tensor:  # here
        return F.cross_entropy(self(batch[0]), batch[1], label_smoothing=0.01)


class MixedLoss(Plain):
    """Refused: neither a sum nor a mean"""

    def loss(self, scores: Tensor, labels: Tensor) -> Tensor:  # here
        return F.cross_entropy(scores, labels) + 1e-4 * scores.square().sum()


class NamedDevice(Plain):
    """Refused: the model hard-codes a GPU"""

    def change(self, x: Tensor) -> Tensor:
        return x + torch.ones(6, device="cuda")  # here


class BranchForMany(Plain):
    """Refused: for 21 samples"""

    def forward(self, images: Tensor) -> Tensor:  # here
        return super().forward(images.flip(3) if images.shape[0] > 20 else images)


class BranchForOne(Plain):
    """Refused: at batch size 1:"""

    def change(self, x: Tensor) -> Tensor:
        return -x if x.shape[0] == 1 else x
