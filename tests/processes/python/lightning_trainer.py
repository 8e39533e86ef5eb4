"""A Lightning script with BatchNorm and torchmetrics. Tests change OPTIONS, and call main()."""

import lightning as pl
import torch
import torchmetrics
from lightning.pytorch import callbacks
from torch import nn
from torch.utils.data import DataLoader, TensorDataset

OPTIONS = {"max_epochs": 3, "callbacks": [], "enable_progress_bar": False}
ARGUMENTS = {}
BATCH = 4


def samples(count, seed):
    inputs = torch.randn(count, 4, generator=torch.Generator().manual_seed(seed))
    return TensorDataset(inputs, (inputs[:, 0] > 0).long())


class Module(pl.LightningModule):
    has_batch_norm = True

    def __init__(self):
        super().__init__()
        norm = nn.BatchNorm1d(6) if self.has_batch_norm else nn.Identity()
        self.backbone = nn.Sequential(nn.Linear(4, 6, bias=False), norm, nn.Tanh())
        self.head = nn.Linear(6, 2)
        self.train_accuracy = torchmetrics.Accuracy("multiclass", num_classes=2)
        self.seen = torchmetrics.SumMetric()

    def forward(self, inputs):
        return self.head(self.backbone(inputs))

    def training_step(self, batch, batch_idx):
        logits = self(batch[0])
        loss = nn.functional.cross_entropy(logits, batch[1])
        self.train_accuracy(logits, batch[1])
        self.log("train_loss", loss, on_epoch=True)
        self.log("train_accuracy", self.train_accuracy, on_step=False, on_epoch=True)
        return loss

    def validation_step(self, batch, batch_idx, dataloader_idx=0):
        self.log("val_loss", nn.functional.cross_entropy(self(batch[0]), batch[1]))
        self.seen(len(batch[1]))

    def on_validation_epoch_end(self):
        self.log("seen", self.seen.compute())
        self.seen.reset()

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.trained_parameters(), lr=0.1, momentum=0.9)
        return [optimizer], [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.8)]

    def trained_parameters(self):
        return [parameter for parameter in self.parameters() if parameter.requires_grad]

    def train_dataloader(self):
        return DataLoader(samples(20, seed=0), BATCH)

    def val_dataloader(self):
        return DataLoader(samples(7, seed=1), 3)


class Average(pl.Callback):
    """Validates with an exponential moving average, which older versions of Lightning lack."""

    def on_fit_start(self, trainer, module):
        self.average = [parameter.detach().clone() for parameter in module.parameters()]

    def on_train_batch_end(self, trainer, module, *_):
        for average, parameter in zip(self.average, module.parameters(), strict=True):
            average.lerp_(parameter.detach(), 0.3)

    def on_validation_epoch_start(self, trainer, module):
        for average, parameter in zip(self.average, module.parameters(), strict=True):
            current = parameter.detach().clone()
            parameter.data.copy_(average)
            average.copy_(current)

    on_validation_epoch_end = on_validation_epoch_start


def fine_tune_and_average():
    library_average = getattr(callbacks, "EMAWeightAveraging", None)
    average = library_average(decay=0.7) if library_average else Average()
    OPTIONS["callbacks"] += [callbacks.BackboneFinetuning(1, train_bn=False), average]


def main():
    torch.manual_seed(0)
    trainer = pl.Trainer(**OPTIONS)
    trainer.fit(Module(), **ARGUMENTS)
