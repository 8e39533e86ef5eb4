"""A module with manual optimization that keeps the variables of its loop in attributes."""

import time

import lightning
import torch
from torch import nn
from torch.utils.data import DataLoader


class Pool:
    def __init__(self):
        self.batches = []

    def exchange(self, batch):
        self.batches = [*self.batches[-2:], batch]
        return self.batches[0]


class Student(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.automatic_optimization = False
        self.student = nn.Linear(6, 2)
        self.teacher = nn.Sequential(nn.Dropout(), nn.Linear(6, 2)).requires_grad_(False).eval()
        self.pool = Pool()
        self.gain = 0.0
        self.counts = torch.ones(1)
        self.losses = []
        self.errors = []

    def train_dataloader(self):
        points = torch.randn(80, 6, generator=torch.Generator().manual_seed(1))
        return DataLoader(points, 4, shuffle=True)

    def val_dataloader(self):
        return DataLoader(torch.randn(21, 6, generator=torch.Generator().manual_seed(2)), 4)

    def configure_optimizers(self):
        return torch.optim.Adam(self.student.parameters(), 0.05)

    def on_train_epoch_start(self):
        self.gain = 1 / self.counts.item()
        self.start_time = time.time()

    def training_step(self, batch):
        assert not self.teacher.training
        points = self.pool.exchange(batch)
        self.predicted = self.student(points)
        loss = self.gain * (self.predicted - self.teacher(points)).square().mean()
        self.optimizers().zero_grad()
        self.manual_backward(loss)
        self.optimizers().step()
        self.losses.append(loss)
        return loss

    def on_train_epoch_end(self):
        self.counts += len(torch.stack(self.losses))
        assert "val/loss" in self.trainer.callback_metrics
        self.losses.clear()

    def validation_step(self, batch):
        self.errors.append(self.student(batch) - self.teacher(batch))

    def on_validation_epoch_end(self):
        self.log("val/loss", self.gain + torch.cat(self.errors).square().mean())
        self.errors.clear()
