"""Small DDP programs in one script, which runs under Convoy and under torchrun alike.

Each seeds itself, so that both give it the same random numbers.
"""

import copy
import random
from collections import defaultdict
from contextlib import nullcontext

import torch
import torch.distributed as dist
import torch.distributed.nn.functional as differentiable
import torch.nn.functional as F
from torch import nn, optim
from torch.nn.parallel import DistributedDataParallel as DDP
from torch.utils.checkpoint import checkpoint

BATCH = 8
ALL = "dcgan pool wgan sam moco simclr detector trainer"
# The twin replaces it, since torch's own refuses CPUs.
SyncBatchNorm = nn.SyncBatchNorm


def encoder(outputs, norm=nn.BatchNorm2d):
    return nn.Sequential(
        nn.Conv2d(3, 8, 4, 4, bias=False),
        norm(8),
        nn.SiLU(),
        nn.Dropout(0.1),
        nn.Flatten(),
        nn.Linear(128, outputs, bias=False),
    )


def decoder():
    return nn.Sequential(
        nn.ConvTranspose2d(8, 8, 4, bias=False),
        nn.BatchNorm2d(8),
        nn.SiLU(),
        nn.ConvTranspose2d(8, 3, 4, 4),
        nn.Tanh(),
    )


def noise(like):
    return torch.randn(BATCH, 8, 1, 1).to(like.device)


def update(optimizer, loss):
    optimizer.zero_grad()
    loss.backward()
    optimizer.step()
    return loss


def with_sgd(model, **more):
    sgd = optim.SGD(model.parameters(), 0.02, momentum=0.9)
    return {
        "model": model,
        "sgd": sgd,
        "cosine": optim.lr_scheduler.CosineAnnealingLR(sgd, 50),
        **more,
    }


def gan_setup(device, norm=nn.BatchNorm2d, broadcast_buffers=True, **more):
    G, D = (
        DDP(module.to(device), broadcast_buffers=broadcast_buffers)
        for module in (decoder(), encoder(1, norm))
    )
    return {
        "G": G,
        "D": D,
        "adams": [optim.Adam(G.parameters(), 2e-3), optim.Adam(D.parameters(), 2e-3)],
        **more,
    }


class ImagePool:
    """As in CycleGAN, D sees images from this rank's past."""

    def __init__(self):
        self.images = []

    def exchange(self, images):
        self.images = random.sample(
            [*self.images, *images.clone()], min(len(self.images) + BATCH, 20)
        )
        return torch.stack(self.images[:BATCH])


def dcgan_step(state, images, labels, step):
    D = state["D"]
    fake = state["G"](noise(images))
    shown = state["pool"].exchange(fake.detach()) if "pool" in state else fake.detach()
    D.zero_grad()
    F.softplus(-D(images)).mean().backward()
    F.softplus(D(shown)).mean().backward()
    state["adams"][1].step()
    return update(state["adams"][0], F.softplus(-D(fake)).mean())


def wgan_step(state, images, labels, step):
    G, D = state["G"], state["D"]
    for _ in range(2):
        with torch.no_grad():
            fake = G(noise(images))
        mixed = images.lerp(fake, torch.rand(BATCH, 1, 1, 1).to(fake.device)).requires_grad_()
        (slope,) = torch.autograd.grad(D(mixed).sum(), mixed, create_graph=True)
        update(
            state["adams"][1],
            D(fake).mean()
            - D(images).mean()
            + 10 * (slope.flatten(1).norm(dim=1) - 1).square().mean(),
        )
        for parameter in D.parameters():
            parameter.data.clamp_(-0.1, 0.1)
        state["critic_updates"] += 1
    D.requires_grad_(False)
    loss = update(state["adams"][0], -D.module(G(noise(images))).mean())
    D.requires_grad_(True)
    return loss


def sam_step(state, images, labels, step):
    """Each rank climbs its own gradient, so the ranks' weights differ in the second pass."""
    model = state["model"]
    weights = [parameter.data for parameter in model.parameters()]
    saved = copy.deepcopy(weights)
    model.zero_grad()
    with model.no_sync():
        F.cross_entropy(model(images), labels).backward()
    slopes = [parameter.grad for parameter in model.parameters()]
    torch._foreach_add_(
        weights, slopes, alpha=0.05 / torch.cat([slope.flatten() for slope in slopes]).norm().item()
    )

    def closure():
        model.zero_grad()
        loss = F.cross_entropy(model(images), labels)
        loss.backward()
        torch._foreach_copy_(weights, saved)
        return loss

    loss = state["sgd"].step(closure)
    state["cosine"].step()
    return loss


class Gather(torch.autograd.Function):
    @staticmethod
    def forward(_, tensor):
        parts = [torch.empty_like(tensor) for _ in range(dist.get_world_size())]
        dist.all_gather(parts, tensor)
        return torch.cat(parts)

    @staticmethod
    def backward(_, gradient):
        total = gradient.contiguous().clone()
        dist.all_reduce(total)
        return total.chunk(dist.get_world_size())[dist.get_rank()]


class MoCo(nn.Module):
    def __init__(self):
        super().__init__()
        self.query = encoder(8)
        self.key = copy.deepcopy(self.query).requires_grad_(False)
        # Large enough to be known by its digest.
        self.register_buffer("queue", F.normalize(torch.randn(2048, 8)))

    def forward(self, images):
        with torch.no_grad():
            torch._foreach_lerp_(list(self.key.parameters()), list(self.query.parameters()), 0.1)
            views = Gather.apply(images.flip(3))
            order = torch.randperm(len(views)).to(images.device)
            dist.broadcast(order, 0)
            keys = Gather.apply(
                F.normalize(self.key(views[order.view(-1, BATCH)[dist.get_rank()]]))
            )[order.argsort()]
        candidates = torch.cat([keys, self.queue])
        self.queue.copy_(candidates[: len(self.queue)])
        return F.cross_entropy(
            F.normalize(self.query(images)) @ candidates.T / 0.2,
            torch.arange(BATCH, device=images.device) + BATCH * dist.get_rank(),
        )


class SimCLR(nn.Module):
    def __init__(self):
        super().__init__()
        self.net = encoder(8, SyncBatchNorm)
        self.rank = dist.get_rank()

    def forward(self, images):
        first, second = F.normalize(
            checkpoint(
                self.net, torch.cat([images, images.flip(3)]).requires_grad_(), use_reentrant=True
            )
        ).chunk(2)
        labels = torch.arange(BATCH, device=images.device) + BATCH * self.rank
        return F.cross_entropy(first @ Gather.apply(second).T / 0.2, labels) + F.cross_entropy(
            second @ torch.cat(differentiable.all_gather(first)).T, labels
        )


def contrastive_step(state, images, labels, step):
    loss = update(state["sgd"], state["model"](images))
    state["cosine"].step()
    return loss


class Detector(nn.ModuleList):
    def forward(self, images, has_masks):
        return self[0](images) + (self[1](images) if has_masks else 0)


def detector_setup(device):
    model = Detector([encoder(4), encoder(4)]).to(device)
    average = optim.swa_utils.AveragedModel(
        model, multi_avg_fn=optim.swa_utils.get_ema_multi_avg_fn(0.9)
    )
    scaler = torch.amp.GradScaler(device.type, growth_interval=2)
    # Large enough to be known by its digest, and different on each rank.
    history = torch.full((128, 128), float(dist.get_rank()), device=device)
    return with_sgd(
        DDP(model, find_unused_parameters=True), average=average, scaler=scaler, history=history
    )


def detector_step(state, images, labels, step):
    """Two micro-batches, a head that some ranks or steps don't use, and an overflow on one rank."""
    model, sgd, scaler, rank = state["model"], state["sgd"], state["scaler"], dist.get_rank()
    boxes = labels.sum().float()
    dist.all_reduce(boxes)
    state["history"] = 0.5 * state["history"] + images.mean()
    sgd.zero_grad()
    for half, (part, counts) in enumerate(zip(images.chunk(2), labels.chunk(2), strict=True)):
        with nullcontext() if half else model.no_sync():
            outputs = model(part + state["history"][0, 0], rank < step % 3)
            loss = (outputs.square().sum(1) * counts).sum() * dist.get_world_size() / boxes
            scaler.scale(loss * (1e38 if (step, rank) == (1, 2) else 1)).backward()
    scaler.unscale_(sgd)
    nn.utils.clip_grad_norm_(model.parameters(), 1.0)
    scaler.step(sgd)
    dist.barrier()
    scaler.update()
    state["average"].update_parameters(model.module)
    return loss


class Trainer(nn.Module):
    """Has its optimizer as an attribute, and refers to entries of the state."""

    def __init__(self, model, factors, center):
        super().__init__()
        self.model, self.factors, self.center = model, factors, center
        self.sgd = optim.SGD(model.parameters(), 0.05, momentum=0.9)

    def forward(self, images, labels):
        return self.factors["loss"] * F.cross_entropy(self.model(images) - self.center, labels)


class Meter:
    def __init__(self):
        self.total = 0.0


METERS = defaultdict(Meter)


def trainer_setup(device):
    seed(dist.get_rank())
    model = DDP(encoder(4).to(device))
    factors, center = {"loss": 0.0}, torch.zeros(4, device=device)
    averages = [(parameter, parameter.detach().clone()) for parameter in model.parameters()]
    trainer = Trainer(model, factors, center)
    return {
        "model_without_ddp": model.module,
        "trainer": trainer,
        "factors": factors,
        "center": center,
        "averages": averages,
    }


def trainer_step(state, images, labels, step):
    """Accumulates the gradients of two steps, and pulls the weights towards their averages."""
    trainer = state["trainer"]
    METERS[images.device].total += labels.sum().item()
    state["factors"]["loss"] += 0.1
    with nullcontext() if step % 2 else trainer.model.no_sync():
        loss = trainer(images, labels) + sum(
            (parameter - average).square().sum() for parameter, average in state["averages"]
        )
        loss.backward()
    if step % 2:
        trainer.sgd.step()
        trainer.sgd.zero_grad(set_to_none=False)
        # This belongs to the next update.
        trainer(images.flip(3), labels).backward()
    state["center"][labels[0]] += 1 / METERS[images.device].total
    for parameter, average in state["averages"]:
        average.lerp_(parameter.detach(), 0.3)
    return loss


PROGRAMS = {
    "dcgan": (gan_setup, dcgan_step),
    "pool": (
        lambda device: gan_setup(device, broadcast_buffers=False, pool=ImagePool()),
        dcgan_step,
    ),
    "wgan": (lambda device: gan_setup(device, nn.Identity, critic_updates=0), wgan_step),
    "sam": (lambda device: with_sgd(DDP(encoder(4).to(device))), sam_step),
    "moco": (lambda device: with_sgd(DDP(MoCo().to(device))), contrastive_step),
    "simclr": (lambda device: with_sgd(DDP(SimCLR().to(device))), contrastive_step),
    "detector": (detector_setup, detector_step),
    "trainer": (trainer_setup, trainer_step),
}


def seed(number):
    torch.manual_seed(number)
    random.seed(number)


def dataset(samples=192):
    generator = torch.Generator().manual_seed(0)
    return torch.utils.data.TensorDataset(
        torch.randn(samples, 3, 16, 16, generator=generator),
        torch.randint(4, (samples,), generator=generator),
    )


def sampler(dataset):
    return range(len(dataset))


def setup(device, programs=ALL):
    seed(0)
    return {name: PROGRAMS[name][0](device) for name in programs.split()} | {"meters": METERS}


def step(state, batch, progress, saved_step=-1):
    seed(progress.step * dist.get_world_size() + dist.get_rank())
    loss = sum(
        PROGRAMS[name][1](own, *batch, progress.step).detach()
        for name, own in state.items()
        if name in PROGRAMS
    )
    if progress.step == saved_step:
        torch.save(describe(state), f"data/rank-{dist.get_rank()}.pt")
    return loss


def describe(value):
    """The state as nested tensors and numbers."""
    if isinstance(value, Meter):
        return value.total
    if isinstance(value, ImagePool):
        return value.images
    if isinstance(value, dict | list):
        return {
            key: describe(item)
            for key, item in (value.items() if isinstance(value, dict) else enumerate(value))
        }
    return value.state_dict() if hasattr(value, "state_dict") else value
