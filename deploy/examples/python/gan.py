"""A DCGAN that writes its own training `step`. `torchrun_twin.py` runs it under torchrun.

convoy run gan.toml --workers 2
"""

from typing import Any

import torch
from shapes import Shapes, Target
from torch import Tensor, nn
from torch.nn.functional import softplus
from torch.nn.parallel import DistributedDataParallel

NOISE = 100


def generator(width: int) -> nn.Module:
    layers: list[nn.Module] = [
        nn.ConvTranspose2d(NOISE, 8 * width, 4, bias=False),
        nn.BatchNorm2d(8 * width),
        nn.ReLU(),
    ]
    for channels in (4 * width, 2 * width, width):
        layers += [
            nn.ConvTranspose2d(2 * channels, channels, 4, 2, 1, bias=False),
            nn.BatchNorm2d(channels),
            nn.ReLU(),
        ]
    return nn.Sequential(*layers, nn.ConvTranspose2d(width, 3, 4, 2, 1), nn.Sigmoid())


def discriminator(width: int) -> nn.Module:
    layers: list[nn.Module] = [nn.Conv2d(3, width, 4, 2, 1), nn.LeakyReLU(0.2)]
    for channels in (width, 2 * width, 4 * width):
        layers += [
            nn.Conv2d(channels, 2 * channels, 4, 2, 1, bias=False),
            nn.BatchNorm2d(2 * channels),
            nn.LeakyReLU(0.2),
        ]
    return nn.Sequential(*layers, nn.Conv2d(8 * width, 1, 4), nn.Flatten())


def dataset(samples: int = 512) -> Shapes:
    return Shapes(samples, train=True, max_shapes=1)


def setup(device: torch.device, width: int = 64, learning_rate: float = 2e-4) -> dict[str, Any]:
    """Runs once for each rank."""
    G = DistributedDataParallel(generator(width).to(device))
    D = DistributedDataParallel(discriminator(width).to(device))
    return {
        "G": G,
        "D": D,
        "adam_for_G": torch.optim.Adam(G.parameters(), learning_rate, betas=(0.5, 0.999)),
        "adam_for_D": torch.optim.Adam(D.parameters(), learning_rate, betas=(0.5, 0.999)),
    }


def step(state: dict[str, Any], batch: tuple[Tensor, Target], progress: Any) -> dict[str, Tensor]:
    """The body of the training loop. Convoy shows the first loss that this function returns."""
    G = state["G"]
    D = state["D"]
    real = batch[0]
    fake = G(torch.randn(len(real), NOISE, 1, 1, device=real.device))

    D.zero_grad()
    with D.no_sync():
        softplus(-D(real)).mean().backward()
    softplus(D(fake.detach())).mean().backward()
    state["adam_for_D"].step()

    G.zero_grad()
    # The gradients that this pass leaves in D are not used, so they need not be averaged across
    # ranks.
    with D.no_sync():
        loss = softplus(-D(fake)).mean()
    loss.backward()
    state["adam_for_G"].step()
    return {"generator_loss": loss}
