"""A script of the form "step" whose steps the stand-in counts. Run by itself with a network and a
case as its arguments, it takes the same steps with PyTorch's own DDP and SyncBatchNorm.
"""

import sys

import gpu_stand_in
import torch
from torch import nn

RANKS = 2
RANK_BATCH = 8
SIDE = 64
STEPS = 5
LORA_RANK = 4


class Adapted(nn.Module):
    """A frozen 1x1 convolution with a LoRA adapter."""

    def __init__(self, frozen):
        super().__init__()
        self.frozen = frozen
        self.down = nn.Conv2d(frozen.in_channels, LORA_RANK, 1, frozen.stride, bias=False)
        self.up = nn.Conv2d(LORA_RANK, frozen.out_channels, 1, bias=False)
        nn.init.zeros_(self.up.weight)

    def forward(self, features):
        return self.frozen(features) + self.up(self.down(features))


def add_adapters(network):
    network.requires_grad_(False)
    for parent in list(network.modules()):
        for name, child in parent.named_children():
            if isinstance(child, nn.Conv2d) and child.kernel_size == (1, 1):
                setattr(parent, name, Adapted(child))


def build(network):
    if network == "resnet50":
        import torchvision

        return torchvision.models.resnet50()
    layers = [nn.Conv2d(3, 8, 8, 8), nn.BatchNorm2d(8), nn.Conv2d(8, 8, 1), nn.BatchNorm2d(8)]
    return nn.Sequential(*layers, nn.Flatten(), nn.Linear(8 * (SIDE // 8) ** 2, 10))


def dataset():
    samples = STEPS * RANKS * RANK_BATCH
    images = torch.randn(samples, 3, SIDE, SIDE, generator=torch.Generator().manual_seed(0))
    return torch.utils.data.TensorDataset(images, torch.arange(samples) % 10)


def setup(device, network, case):
    model = build(network)
    if case == "sync_batch_norm":
        model = nn.SyncBatchNorm.convert_sync_batchnorm(model)
    if case == "lora":
        add_adapters(model)
    model = nn.parallel.DistributedDataParallel(model.to(device))
    trained = [parameter for parameter in model.parameters() if parameter.requires_grad]
    if case == "lora":
        return {"model": model, "optimizer": torch.optim.AdamW(trained, 1e-5)}
    return {"model": model, "optimizer": torch.optim.SGD(trained, 1e-5, momentum=0.9)}


def step(state, batch, progress):
    # Here, so that a step includes all that Convoy does before the next one.
    gpu_stand_in.end_step()
    images, labels = batch
    loss = nn.functional.cross_entropy(state["model"](images), labels)
    loss.backward()
    state["optimizer"].step()
    state["optimizer"].zero_grad()
    return loss


def train_with_pytorch(network, case):
    import counting_group

    gpu_stand_in.replace_runtime()
    counting_group.init_process_group(RANKS)
    state = setup("cuda", network, case)
    own_samples = torch.utils.data.Subset(dataset(), range(STEPS * RANK_BATCH))
    for batch in torch.utils.data.DataLoader(own_samples, RANK_BATCH):
        on_gpu = [tensor.to("cuda", non_blocking=True) for tensor in batch]
        # A loop reads its loss once in a step, as Convoy does.
        step(state, on_gpu, None).item()


if __name__ == "__main__":
    train_with_pytorch(*sys.argv[1:])
