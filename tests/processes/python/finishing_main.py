"""A Lightning script that tests and saves its model after training, and knows nothing of Convoy."""

import os
import signal
from pathlib import Path

import lightning
import torch
from torch import nn
from torch.utils.data import DataLoader, TensorDataset


class Module(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(8, 4)

    def training_step(self, batch, index):
        return nn.functional.cross_entropy(self.layer(batch[0]), batch[1])

    def validation_step(self, batch, index):
        # This only rises, so the first epoch is the best.
        self.log("val_loss", -nn.functional.cross_entropy(self.layer(batch[0]), batch[1]))

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), 0.1)

    # More hooks


if __name__ == "__main__":
    lightning.seed_everything(3)
    points = torch.randn(32, 8)
    loader = DataLoader(TensorDataset(points, points[:, :4].argmax(1)), 16)
    module = Module()
    trainer = lightning.Trainer(max_epochs=4, logger=False, enable_progress_bar=False)
    trainer.fit(module, loader, loader)
    print(f"fit() returned after {trainer.global_step} steps")
    Path("out").mkdir(exist_ok=True)
    torch.save(module.state_dict(), "out/weights.pt")
    Path(__file__).with_name("result.txt").write_text("done")
    if os.path.exists("data/interrupt"):
        os.kill(os.getppid(), signal.SIGINT)
        signal.pause()
    if os.path.exists("data/fail"):
        raise ValueError("no test set")
