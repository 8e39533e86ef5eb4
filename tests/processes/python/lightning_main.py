"""A Lightning script that builds its Trainer in main(), and knows nothing of Convoy."""

import argparse
import os

import lightning
import torch
from lightning.pytorch.callbacks import EarlyStopping
from safetensors.torch import load_file
from torch import nn
from torch.utils.data import DataLoader, TensorDataset


class Module(lightning.LightningModule):
    def __init__(self, learning_rate):
        super().__init__()
        self.learning_rate = learning_rate
        self.layer = nn.Linear(8, 4)

    def setup(self, stage):
        self.is_first = self.global_rank == 0

    def training_step(self, batch, index):
        return nn.functional.cross_entropy(
            self.layer(batch[0]), batch[1], label_smoothing=0.05 * self.current_epoch
        )

    def validation_step(self, batch, index):
        self.log("val_error", (self.layer(batch[0]).argmax(1) != batch[1]).float().mean())

    def configure_optimizers(self):
        sgd = torch.optim.SGD(self.parameters(), self.learning_rate, momentum=0.9)
        return [sgd], [
            torch.optim.lr_scheduler.ExponentialLR(sgd, 1 / self.trainer.accumulate_grad_batches)
        ]


class Bell(lightning.Callback):
    pass


def main():
    parser = argparse.ArgumentParser()
    parser.add_argument("--lr", type=float, required=True)
    parser.add_argument("--max-steps", type=int, default=-1)
    parser.add_argument("--check-every", type=int)
    parser.add_argument("--gpus", type=int, default=0)
    parser.add_argument("--only-stopper", action="store_true")
    options = parser.parse_args()
    lightning.seed_everything(3)
    # All samples are equal, so their order does not matter.
    points = torch.randn(1, 8).expand(24, 8)
    data = TensorDataset(points, points[:, :4].argmax(1))
    module = Module(options.lr)
    others = [] if options.only_stopper else [Bell(), EarlyStopping("train_loss", strict=False)]
    trainer = lightning.Trainer(
        accelerator="gpu" if options.gpus else "cpu",
        devices=options.gpus or 1,
        max_epochs=3,
        max_steps=options.max_steps,
        val_check_interval=options.check_every,
        accumulate_grad_batches=2,
        gradient_clip_val=0.5,
        limit_test_batches=2,
        callbacks=[*others, EarlyStopping("val_error", patience=20)],
        logger=False,
        enable_checkpointing=False,
        enable_progress_bar=False,
    )
    trainer.fit(module, DataLoader(data, 3, shuffle=True), DataLoader(data, 3))
    if os.path.exists("model.safetensors"):
        fetched = load_file("model.safetensors")
        torch.testing.assert_close(fetched, module.state_dict(), atol=1e-5, rtol=0)


if __name__ == "__main__":
    main()
