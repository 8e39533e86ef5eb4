"""Runs training steps of eager PyTorch on a fake GPU (`gpu_stand_in`) that counts their calls.

tests/gpu/counts.rs runs this script and compares the counts with those of Convoy jobs that use the
same networks, optimizers and micro-batches.
"""

import argparse
import sys
from pathlib import Path

import gpu_stand_in
import torch
import torchvision
from torch import nn
from torch.nn import functional as F

sys.path.insert(0, str(Path(__file__).parents[1] / "examples" / "tasks"))
from layers import UNet

BATCH, SIDE, CLASSES = 32, 32, 4
LEARNING_RATE = 1e-5


def build(case: str) -> tuple[nn.Module, torch.optim.Optimizer]:
    if case == "U-Net":
        network = UNet(CLASSES).cuda()
        return network, torch.optim.AdamW(network.parameters(), LEARNING_RATE, foreach=True)
    network = torchvision.models.resnet18(num_classes=CLASSES).cuda()
    if case == "frozen ResNet-18":
        network.requires_grad_(False).eval()
        network.fc.requires_grad_(True)
    trained = [parameter for parameter in network.parameters() if parameter.requires_grad]
    return network, torch.optim.SGD(trained, LEARNING_RATE, momentum=0.9, foreach=True)


def step(
    network: nn.Module, optimizer: torch.optim.Optimizer, micro_batches: int, has_masks: bool
) -> None:
    """Runs one step. Images are copied from the host already normalised; the loss is read once."""
    optimizer.zero_grad(set_to_none=True)
    samples, losses = BATCH // micro_batches, []
    for _ in range(micro_batches):
        images = torch.randn(samples, 3, SIDE, SIDE).to("cuda", non_blocking=True)
        targets = torch.randint(CLASSES, (samples, SIDE, SIDE) if has_masks else (samples,)).to(
            "cuda", non_blocking=True
        )
        loss = F.cross_entropy(network(images), targets)
        if micro_batches > 1:
            loss = loss / micro_batches
        loss.backward()
        losses.append(loss.detach())
    optimizer.step()
    sum(losses[1:], losses[0]).item()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("case", choices=["ResNet-18", "frozen ResNet-18", "U-Net"])
    parser.add_argument(
        "micro_batches",
        type=int,
        nargs="+",
        help="numbers of micro-batches per step; one step is measured for each",
    )
    arguments = parser.parse_args()
    torch.manual_seed(0)
    network, optimizer = build(arguments.case)
    # The first step creates the optimizer's state, and is not counted.
    for micro_batches in [1, *arguments.micro_batches]:
        step(network, optimizer, micro_batches, has_masks=arguments.case == "U-Net")
        gpu_stand_in.end_step()


if __name__ == "__main__":
    main()
