"""Attention."""
from layers import backbone
from torch import Tensor, nn
from torch.nn import functional as F


class Net(nn.Module):
    def __init__(self, classes: int) -> None:
        super().__init__()
        self.backbone = backbone()
        self.queries_keys_values = nn.Linear(64, 3 * 64)
        self.head = nn.Linear(64, classes)

    def forward(self, images: Tensor) -> Tensor:
        tokens = self.backbone(images).flatten(2).mT
        queries, keys, values = self.queries_keys_values(tokens).unflatten(2, (3, 4, 16)).permute(2, 0, 3, 1, 4)
        attended = F.scaled_dot_product_attention(queries, keys, values).transpose(1, 2).flatten(2)
        return self.head((tokens + attended).mean(1))


def model(classes: int) -> nn.Module:
    return Net(classes)
