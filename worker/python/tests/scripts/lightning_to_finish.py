"""A Lightning script with code after `fit()`. Its validation loss is lowest before the end."""

import json
import os
from pathlib import Path

import lightning.pytorch as pl
import torch
from torch.utils.data import DataLoader, TensorDataset, random_split

pl.seed_everything(1)
INPUTS = torch.randn(48, 4)


class Data(pl.LightningDataModule):
    def setup(self, stage):
        if stage == "fit":
            self.splits = random_split(TensorDataset(INPUTS), [32, 8, 8])

    def train_dataloader(self):
        return DataLoader(self.splits[0], batch_size=8)

    def val_dataloader(self):
        return DataLoader(self.splits[1], batch_size=8)

    def test_dataloader(self):
        return DataLoader(self.splits[2], batch_size=8)


class Module(pl.LightningModule):
    def __init__(self, learning_rate=0.01):
        super().__init__()
        self.save_hyperparameters()
        self.layer = torch.nn.Linear(4, 1)
        torch.nn.init.zeros_(self.layer.bias)

    def training_step(self, batch, batch_idx):
        loss = (self.layer(batch[0]) - 1).square().mean()
        self.log("train_loss", loss)
        return loss

    def validation_step(self, batch, batch_idx):
        self.log("valid_loss", (self.layer.bias - 0.2).abs().sum())

    def test_step(self, batch, batch_idx):
        self.log("test_mean", self.layer(batch[0]).mean())

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), self.hparams.learning_rate, momentum=0.5)
        return [optimizer], [torch.optim.lr_scheduler.StepLR(optimizer, 1, 0.9)]


checkpoint = pl.callbacks.ModelCheckpoint(
    monitor="valid_loss", filename="{epoch}-{step}-{valid_loss:.2f}", save_top_k=2, save_last=True
)
callbacks = [checkpoint]
options = {"max_epochs": 4, "log_every_n_steps": 2, "enable_progress_bar": False}
model = Module()
data = Data()
# before the Trainer
trainer = pl.Trainer(callbacks=callbacks, logger=pl.loggers.CSVLogger("logs"), **options)
# before fit
trainer.fit(model, data)
# after fit
results = {
    "position": [trainer.global_step, trainer.current_epoch],
    "valid_loss": trainer.callback_metrics["valid_loss"].item(),
    "rate": trainer.optimizers[0].param_groups[0]["lr"],
    "split": data.splits[2].indices,
    "has_group": torch.distributed.is_initialized() or "RANK" in os.environ,
    "final": trainer.test(model, data)[0]["test_mean"],
    "best": trainer.test(datamodule=data, ckpt_path="best")[0]["test_mean"],
    "best_name": Path(checkpoint.best_model_path).name,
    "best_score": float(checkpoint.best_model_score or 0),
    "best_bias": Module.load_from_checkpoint(checkpoint.best_model_path).layer.bias.item(),
}
Path("results.json").write_text(json.dumps(results))
