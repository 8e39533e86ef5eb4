"""A Lightning script that streams tar shards with `webdataset`. Tests change OPTIONS and the two
pipelines, and call main().
"""

import os
import signal
from pathlib import Path

import lightning as pl
import torch
import webdataset as wds
from torch import nn

OPTIONS = {"max_epochs": 3, "callbacks": [], "enable_progress_bar": False}


def write_shards():
    """48 training and 12 validation samples."""
    for split, shards in [("train", 4), ("test", 1)]:
        for shard in range(shards):
            with wds.TarWriter(f"data/{split}-{shard}.tar") as writer:
                for number in range(12 * shard, 12 * (shard + 1)):
                    point = torch.randn(4, generator=torch.Generator().manual_seed(number))
                    members = {"npy": point.numpy(), "cls": int(point[0] > 0)}
                    writer.write({"__key__": f"{number:02}", **members})


def samples(urls, **options):
    return wds.WebDataset(urls, shardshuffle=False, **options).decode().to_tuple("npy", "cls")


def add_noise(point):
    return point + torch.randn(4).numpy() / 10


def training():
    batches = samples("data/train-{0..3}.tar").shuffle(20).map_tuple(add_noise).batched(8)
    return wds.WebLoader(batches, batch_size=None)


def validation():
    return torch.utils.data.DataLoader(samples("data/test-0.tar"), 8)


class Module(pl.LightningModule):
    def __init__(self):
        super().__init__()
        self.layer = nn.Linear(4, 2)

    def training_step(self, batch):
        fault = Path(f"data/{self.global_step}.kill")
        if fault.exists():
            fault.unlink(missing_ok=True)
            os.kill(os.getpid(), signal.SIGKILL)
        return nn.functional.cross_entropy(self.layer(batch[0]), batch[1])

    def validation_step(self, batch):
        self.log("val_loss", nn.functional.cross_entropy(self.layer(batch[0]), batch[1]))

    def configure_optimizers(self):
        optimizer = torch.optim.SGD(self.parameters(), lr=0.1, momentum=0.9)
        return [optimizer], [torch.optim.lr_scheduler.ExponentialLR(optimizer, 0.5)]

    def train_dataloader(self):
        return training()

    def val_dataloader(self):
        return validation()


def main():
    torch.manual_seed(0)
    trainer = pl.Trainer(**OPTIONS)
    trainer.fit(Module())
    rate = trainer.optimizers[0].param_groups[0]["lr"]
    print(f"{trainer.global_step} steps, {trainer.current_epoch} epochs, rate {rate:g}")
