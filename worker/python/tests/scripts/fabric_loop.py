"""A loop with Lightning Fabric in the "step" form. Appended code may redefine its functions."""

import torch
from lightning.fabric import Fabric
from lightning.fabric.utilities import rank_zero_only
from torch import nn


def dataset():
    points = torch.randn(80, 8, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(points, points[:, :4].argmax(1))


def new_fabric(precision):
    return Fabric(accelerator="cuda", devices=8, precision=precision)


def setup(precision="32-true"):
    fabric = new_fabric(precision)
    fabric.launch()
    fabric.seed_everything(fabric.broadcast(fabric.global_rank))
    with fabric.init_module():
        model = nn.Sequential(nn.Linear(8, 8, bias=False), nn.BatchNorm1d(8), nn.Linear(8, 4))
    model, sgd = fabric.setup(model, torch.optim.SGD(model.parameters(), 0.2, momentum=0.5))
    decay = torch.optim.lr_scheduler.ExponentialLR(sgd, 0.9)
    return {"fabric": fabric, "model": model, "sgd": sgd, "decay": decay, "seen": []}


@rank_zero_only
def one_on_rank_zero():
    return 1


def step(state, batch, progress):
    fabric = state["fabric"]
    is_accumulating = progress.step % 3 != 2
    with fabric.no_backward_sync(state["model"], enabled=is_accumulating):
        loss = nn.functional.cross_entropy(state["model"](batch[0]), batch[1])
        fabric.backward(loss)
    if not is_accumulating:
        fabric.clip_gradients(state["model"], state["sgd"], max_norm=0.5)
        state["sgd"].step()
        state["sgd"].zero_grad()
        state["decay"].step()
    state["seen"] += [
        fabric.global_rank,
        fabric.world_size,
        one_on_rank_zero() or 0,
        torch.ones(1).element_size(),
        fabric.all_reduce(loss.detach().clone()).item(),
        *fabric.all_gather(loss.detach()).tolist(),
    ]
    return loss
