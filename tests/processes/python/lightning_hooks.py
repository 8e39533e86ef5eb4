"""A LightningModule with its own data and many hooks. One batch holds all samples, so order is
irrelevant.
"""

import json
from pathlib import Path

import pytorch_lightning as pl
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset, default_collate
from torchmetrics import MetricCollection
from torchmetrics.classification import MulticlassPrecision, MulticlassRecall


def as_dict(samples):
    return dict(zip(("points", "labels"), default_collate(samples), strict=True))


class Module(pl.LightningModule):
    def __init__(self, learning_rate=0.5):
        super().__init__()
        self.save_hyperparameters()
        torch.manual_seed(0)
        self.layer = nn.Linear(8, 4)
        self.scores = MetricCollection(
            {"precision": MulticlassPrecision(4), "recall": MulticlassRecall(4)}
        )
        self.train_scores = self.scores.clone("train_")
        self.outputs = []

    def prepare_data(self):
        if not Path("data/points").exists():
            torch.save(torch.randn(37, 8), "data/points")

    def setup(self, stage):
        points = torch.load("data/points")
        self.splits = [
            TensorDataset(part, part[:, :4].argmax(1)) for part in points.split([16, 21])
        ]

    def train_dataloader(self):
        return DataLoader(self.splits[0], 16, shuffle=True, collate_fn=as_dict)

    def val_dataloader(self):
        return DataLoader(self.splits[1], 5, collate_fn=as_dict)

    def on_after_batch_transfer(self, batch, dataloader_idx):
        return batch["points"] * (2 if self.trainer.training else 3), batch["labels"]

    def training_step(self, batch, batch_idx):
        logits = self.layer(batch[0])
        self.log_dict(self.train_scores(logits, batch[1]))
        return {
            "loss": nn.functional.cross_entropy(
                logits, batch[1], label_smoothing=0.02 * (self.current_epoch + self.global_step)
            )
        }

    def validation_step(self, batch, batch_idx):
        logits = self.layer(batch[0])
        self.scores.update(logits, batch[1])
        self.outputs.append({"logits": logits})
        self.log_dict(self.scores)
        self.log("val_loss", nn.functional.cross_entropy(logits, batch[1]))
        self.log("val/largest", logits.max(), reduce_fx="max")

    def on_validation_epoch_end(self):
        median = torch.cat([output["logits"] for output in self.outputs]).median()
        self.log_dict({"median": median, "clock": 100.0 * self.current_epoch + self.global_step})
        self.outputs.clear()

    def configure_optimizers(self):
        sgd = torch.optim.SGD(self.parameters(), self.hparams.learning_rate, momentum=0.9)
        plateau = torch.optim.lr_scheduler.ReduceLROnPlateau(
            sgd, factor=0.5, patience=0, threshold=0.9
        )
        return [sgd], [
            torch.optim.lr_scheduler.ExponentialLR(sgd, 0.8),
            {"scheduler": plateau, "monitor": "val_loss"},
        ]


def compare_with_trainer():
    from safetensors.torch import load_file

    module = Module()
    trainer = pl.Trainer(
        max_epochs=4,
        gradient_clip_val=0.5,
        accelerator="cpu",
        logger=False,
        enable_checkpointing=False,
        enable_progress_bar=False,
    )
    trainer.fit(module)
    torch.testing.assert_close(load_file("model.safetensors"), module.state_dict())
    summary = json.loads(Path("summary.json").read_text())
    expected = {
        name: value.item()
        for name, value in trainer.callback_metrics.items()
        if not name.startswith("train_")
    }
    torch.testing.assert_close(
        summary["metrics"] | {"val_loss": summary["test_loss"]}, expected, atol=1e-5, rtol=0
    )
