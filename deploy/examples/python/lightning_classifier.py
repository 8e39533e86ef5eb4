"""An ordinary LightningModule and LightningDataModule. The spec sets their constructors' arguments.

pip install lightning
convoy run lightning_classifier.toml --workers 2
"""

from typing import Any

import lightning
import torch
from shapes import CLASSES, Shapes, Target
from torch import Tensor, nn
from torch.utils.data import DataLoader
from torchmetrics.classification import MulticlassAccuracy


class Classifier(lightning.LightningModule):
    def __init__(self, width: int = 16, learning_rate: float = 1e-2) -> None:
        super().__init__()
        self.save_hyperparameters()
        features = nn.Sequential(
            nn.Conv2d(3, width, 4, stride=4),
            nn.BatchNorm2d(width),
            nn.ReLU(),
            nn.AdaptiveAvgPool2d(1),
        )
        self.network = nn.Sequential(
            features, nn.Flatten(), nn.Dropout(0.1), nn.Linear(width, CLASSES)
        )
        self.accuracy = MulticlassAccuracy(CLASSES, average="micro")

    def training_step(self, batch: tuple[Tensor, Target], batch_idx: int) -> Tensor:
        images, targets = batch
        return nn.functional.cross_entropy(self.network(images), targets["labels"][:, 0])

    def validation_step(self, batch: tuple[Tensor, Target], batch_idx: int) -> None:
        images, targets = batch
        logits, labels = self.network(images), targets["labels"][:, 0]
        self.accuracy.update(logits, labels)
        self.log_dict(
            {"val_loss": nn.functional.cross_entropy(logits, labels), "accuracy": self.accuracy}
        )

    def configure_optimizers(self) -> dict[str, Any]:
        adamw = torch.optim.AdamW(self.parameters(), self.hparams.learning_rate)
        cosine = torch.optim.lr_scheduler.CosineAnnealingLR(
            adamw, self.trainer.estimated_stepping_batches
        )
        return {"optimizer": adamw, "lr_scheduler": {"scheduler": cosine, "interval": "step"}}


class ShapesData(lightning.LightningDataModule):
    def __init__(self, samples: int = 256, validation_samples: int = 32) -> None:
        super().__init__()
        self.save_hyperparameters()

    def train_dataloader(self) -> DataLoader:
        return DataLoader(
            Shapes(self.hparams.samples, train=True, max_shapes=1), batch_size=16, shuffle=True
        )

    def val_dataloader(self) -> DataLoader:
        return DataLoader(
            Shapes(self.hparams.validation_samples, train=False, max_shapes=1), batch_size=16
        )
