"""SimCLR with ResNet-18 and its own training `step`. The negatives are the views of all ranks.
`torchrun_twin.py` runs the same functions under torchrun.

convoy run simclr.toml --workers 2
"""

from typing import Any

import torch
import torch.distributed as dist
from shapes import Shapes
from torch import Tensor, nn
from torch.distributed.nn.functional import all_gather
from torch.nn.functional import cross_entropy, normalize
from torch.nn.parallel import DistributedDataParallel
from torchvision.models import resnet18
from torchvision.transforms import v2

TEMPERATURE = 0.2


class TwoViews(torch.utils.data.Dataset):
    def __init__(self, images: Shapes) -> None:
        self.images = images
        self.augment = v2.Compose(
            [v2.RandomResizedCrop(64, scale=(0.4, 1.0)), v2.RandomHorizontalFlip()]
        )

    def __len__(self) -> int:
        return len(self.images)

    def __getitem__(self, index: int) -> tuple[Tensor, Tensor]:
        image, _ = self.images[index]
        return self.augment(image), self.augment(image)


def dataset(samples: int = 512) -> TwoViews:
    return TwoViews(Shapes(samples, train=True))


def setup(
    device: torch.device,
    width: int = 128,
    learning_rate: float = 0.05,
    sync_batch_norm: bool = True,
) -> dict[str, Any]:
    network = resnet18()
    network.fc = nn.Sequential(nn.Linear(512, 512), nn.ReLU(), nn.Linear(512, width))
    if sync_batch_norm:
        network = nn.SyncBatchNorm.convert_sync_batchnorm(network)
    model = DistributedDataParallel(network.to(device))
    return {
        "model": model,
        "sgd": torch.optim.SGD(model.parameters(), learning_rate, momentum=0.9, weight_decay=1e-4),
    }


def step(state: dict[str, Any], batch: tuple[Tensor, Tensor], progress: Any) -> Tensor:
    views = normalize(state["model"](torch.cat(batch)))
    all_views = torch.cat(all_gather(views))
    rows = torch.arange(len(views), device=views.device)
    own_columns = rows + len(views) * dist.get_rank()
    # A view must find the other view of its image, but not itself.
    is_itself = own_columns[:, None] == torch.arange(len(all_views), device=views.device)
    similarities = (views @ all_views.T / TEMPERATURE).masked_fill(is_itself, -torch.inf)
    loss = cross_entropy(similarities, own_columns.roll(len(views) // 2))

    state["sgd"].zero_grad()
    loss.backward()
    state["sgd"].step()
    return loss
