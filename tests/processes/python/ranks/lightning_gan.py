"""A GAN with Lightning's manual optimization. It seeds itself, to be compared with the Trainer."""

import lightning
import torch
from torch import nn
from torch.nn.functional import softplus
from torch.utils.data import DataLoader, Sampler, TensorDataset

RANKS = 4


class InOrder(Sampler):
    """Gives the ranks of the Trainer the samples that Convoy's data shards get."""

    def __init__(self, indexes):
        self.indexes = indexes

    def __iter__(self):
        return iter(self.indexes)

    def __len__(self):
        return len(self.indexes)


class GAN(lightning.LightningModule):
    def __init__(self, learning_rate=0.01):
        super().__init__()
        self.save_hyperparameters()
        self.automatic_optimization = False
        torch.manual_seed(0)
        self.generator = nn.Sequential(
            nn.Linear(4, 8, bias=False), nn.BatchNorm1d(8), nn.SiLU(), nn.Linear(8, 6)
        )
        self.critic = nn.Sequential(nn.Linear(6, 8), nn.SiLU(), nn.Linear(8, 1))

    def train_dataloader(self):
        points = torch.randn(48, 6, generator=torch.Generator().manual_seed(1))
        indexes = (
            torch.arange(48)
            .view(-1, self.trainer.world_size, 4)[:, self.global_rank]
            .flatten()
            .tolist()
        )
        return DataLoader(TensorDataset(points), 4, sampler=InOrder(indexes))

    def training_step(self, batch, batch_idx):
        torch.manual_seed(self.global_step * RANKS + self.global_rank)
        for_generator, for_critic = self.optimizers()
        self.toggle_optimizer(for_generator)
        fake = self.generator(torch.randn(4, 4))
        loss = (
            softplus(-self.critic(fake)).mean()
            + self.all_gather(fake, sync_grads=True).mean((0, 1)).square().sum()
        )
        self.log("g_loss", loss)
        self.manual_backward(loss)
        self.clip_gradients(for_generator, 0.5, "norm")
        for_generator.step()
        for_generator.zero_grad()
        self.untoggle_optimizer(for_generator)

        def closure():
            for_critic.zero_grad()
            self.manual_backward(
                softplus(-self.critic(batch[0])).mean()
                + softplus(self.critic(fake.detach())).mean()
            )

        with for_critic.toggle_model():
            for_critic.step(closure)
        for_critic.zero_grad()

    def on_train_epoch_end(self):
        self.lr_schedulers().step()

    def configure_optimizers(self):
        adams = [
            torch.optim.Adam(network.parameters(), self.hparams.learning_rate)
            for network in (self.generator, self.critic)
        ]
        return adams, [torch.optim.lr_scheduler.ExponentialLR(adams[0], 0.5)]


def compare_with_trainer():
    import os

    from safetensors.torch import load_file

    os.environ["GLOO_SOCKET_IFNAME"] = "lo"
    module = GAN()
    strategy = lightning.pytorch.strategies.DDPStrategy(
        start_method="fork", find_unused_parameters=True
    )
    quiet = {
        "logger": False,
        "enable_checkpointing": False,
        "enable_progress_bar": False,
        "enable_model_summary": False,
    }
    lightning.Trainer(
        max_epochs=2,
        accelerator="cpu",
        devices=RANKS,
        strategy=strategy,
        use_distributed_sampler=False,
        **quiet,
    ).fit(module)
    ours = load_file("model.safetensors")
    print(
        "distance:",
        max(
            ((ours[name] - value).abs() / (1 + value.abs())).max().item()
            for name, value in module.state_dict().items()
        ),
    )
    torch.testing.assert_close(ours, module.state_dict(), atol=1e-5, rtol=1e-5)
