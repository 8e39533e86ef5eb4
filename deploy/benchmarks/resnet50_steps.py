"""ResNet-50 as a Convoy script and as a plain PyTorch loop, for a fake GPU that counts their calls.

tests/gpu/counts.rs runs both. The loop also prints the bytes that DDP reduces and broadcasts in a
step. It measures them on the CPU, since the fake GPU (`gpu_stand_in`) can't run PyTorch's NCCL
backend.
"""

import argparse
from typing import Any

import gpu_stand_in
import torch
import torchvision
from torch import Tensor, nn
from torch.utils.data import TensorDataset

SHARD_SAMPLES = 4
SIDE = 32
CLASSES = 1000


def dataset(samples: int = 40) -> TensorDataset:
    images = torch.randn(samples, 3, SIDE, SIDE)
    return TensorDataset(images, torch.randint(CLASSES, (samples,)))


def model(is_frozen: bool = False) -> nn.Module:
    network = torchvision.models.resnet50(num_classes=CLASSES)
    network.requires_grad_(not is_frozen)
    network.fc.requires_grad_(True)
    return network


def loss(model: nn.Module, batch: Any, progress: Any) -> Tensor:
    images, labels = batch
    return nn.functional.cross_entropy(model(images), labels)


def optimizer(model: nn.Module, steps: int) -> torch.optim.Optimizer:
    return torch.optim.SGD(model.parameters(), 1e-5, momentum=0.9, foreach=True)


def after_step(model: nn.Module, progress: Any) -> None:
    gpu_stand_in.end_step()


def count_plain_step(is_frozen: bool) -> None:
    network = model(is_frozen).cuda()
    sgd = optimizer(network, 2)
    # The first step creates the optimizer's state, and is not counted.
    for _ in range(2):
        sgd.zero_grad()
        batch = [tensor.to("cuda", non_blocking=True) for tensor in dataset(SHARD_SAMPLES).tensors]
        value = loss(network, batch, None)
        value.backward()
        sgd.step()
        value.item()
        gpu_stand_in.end_step()


def print_bytes_of_ddp(is_frozen: bool) -> None:
    store = torch.distributed.HashStore()
    torch.distributed.init_process_group("gloo", store=store, world_size=1, rank=0)
    network = nn.parallel.DistributedDataParallel(model(is_frozen))
    reduced: list[int] = []

    def record(state: None, bucket: torch.distributed.GradBucket) -> torch.futures.Future[Tensor]:
        reduced.append(bucket.buffer().nbytes)
        future: torch.futures.Future[Tensor] = torch.futures.Future()
        future.set_result(bucket.buffer())
        return future

    network.register_comm_hook(None, record)
    loss(network, dataset(SHARD_SAMPLES).tensors, None).backward()
    print(sum(reduced), sum(buffer.nbytes for buffer in network.buffers()))


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--frozen", action="store_true")
    arguments = parser.parse_args()
    count_plain_step(arguments.frozen)
    print_bytes_of_ddp(arguments.frozen)
