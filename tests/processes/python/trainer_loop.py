"""A Lightning script whose epochs have five steps, of which the last is short. It validates after
every second epoch, and stops itself within the third.
"""

import contextlib
import os
import signal
import time

import lightning
import torch
from torch.utils.data import DataLoader, TensorDataset

LAST_STEP = 13


def take(file):
    """True for one process, if the test has created this file."""
    with contextlib.suppress(FileNotFoundError):
        os.unlink(f"data/{file}")
        return True
    return False


class Model(lightning.LightningModule):
    def __init__(self):
        super().__init__()
        self.linear = torch.nn.Linear(3, 1)

    def training_step(self, batch, _):
        return (self.linear(batch[0]) - batch[1]).square().mean()

    def on_train_batch_end(self, *_):
        if self.global_step == LAST_STEP:
            self.trainer.should_stop = True
            if take("stop.kill"):
                os.kill(os.getpid(), signal.SIGKILL)

    def validation_step(self, batch, index):
        if self.global_step == 10:
            if take("validation.kill"):
                os.kill(os.getpid(), signal.SIGKILL)
            if index == 3 and take("validation.hang"):
                signal.pause()
            if self.global_rank == 0 and os.path.exists("data/validation.slow"):
                time.sleep(1)
        loss = self.training_step(batch, index)
        self.log_dict({f"class_{number}": loss + number for number in range(20)})
        self.log_dict({"val_loss": loss, "accuracy": 50.0})

    def configure_optimizers(self):
        return torch.optim.SGD(self.parameters(), lr=0.05, momentum=0.9)


def loader(samples, batch_size):
    points = torch.randn(samples, 3)
    return DataLoader(TensorDataset(points, points.sum(1, keepdim=True)), batch_size)


if __name__ == "__main__":
    torch.manual_seed(0)
    trainer = lightning.Trainer(
        max_epochs=5, check_val_every_n_epoch=2, logger=False, enable_checkpointing=False
    )
    trainer.fit(Model(), loader(27, 6), loader(30, 1))
