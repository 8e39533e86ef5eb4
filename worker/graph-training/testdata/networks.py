"""The other half of worker/graph-training/src/model/tests/exported.rs: what PyTorch makes of networks of its libraries.

    python3 networks.py FOLDER SOURCE SIZE

SOURCE is what `convoy model export` takes. The network goes to FOLDER/net.graph as that command writes it, with random weights. A training step of the
module itself goes to FOLDER/step.safetensors: images, the weight of each score in the loss, scores, and gradients and buffers by name. Status 77 says that
a library is missing.
"""
import argparse
import sys
from pathlib import Path

CLASSES = 10
EXPORTER = Path(__file__).parents[3] / "worker/network/exporter"

try:
    import safetensors.torch
    import timm
    import torch
    import torchvision
except ImportError as error:
    print(error, file=sys.stderr)
    sys.exit(77)


def main(folder, source, size):
    sys.path.insert(0, str(EXPORTER))
    from convoy_export import main as tool

    torch.set_num_threads(1)
    torch.use_deterministic_algorithms(True, warn_only=True)
    made = argparse.Namespace(source=source, out=f"{folder}/net.graph", classes=CLASSES, size=(size, size), channels=None, seed=3, untrained=True)
    tool.export(made)
    torch.manual_seed(3)
    network = tool.prepared(tool.load(source, CLASSES, False), made, None).train()
    images = torch.randn(4, 3, size, size)
    torch.manual_seed(7)
    scores = network(images)
    weights = torch.linspace(0.5, 1.5, scores.numel()).reshape(scores.shape)
    (scores * weights).sum().backward()
    tensors = {"images": images, "weights": weights, "scores": scores.detach()}
    for name, parameter in network.named_parameters():
        if parameter.grad is not None:
            tensors["gradient." + name.removeprefix("module.")] = parameter.grad.contiguous()
    for name, buffer in network.named_buffers():
        tensors["buffer." + name.removeprefix("module.")] = buffer.contiguous()
    safetensors.torch.save_file({name: tensor.clone() for name, tensor in tensors.items()}, f"{folder}/step.safetensors")


if __name__ == "__main__":
    main(sys.argv[1], sys.argv[2], int(sys.argv[3]))
