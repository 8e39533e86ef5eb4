"""A small CLIP on tar shards of pictures with captions, which the script decodes itself. The
negatives are the samples of all ranks. To stream the shards, name their URLs in `clip.toml`.

python3 write_shards.py data
convoy run clip.toml --workers 2
"""

import math
import zlib
from typing import Any

import torch
import torch.distributed as dist
from torch import Tensor, nn
from torch.distributed.nn.functional import all_gather
from torch.nn.functional import cross_entropy, normalize
from torch.nn.parallel import DistributedDataParallel
from torch.nn.utils.rnn import pad_sequence
from torchvision.io import ImageReadMode, decode_image
from torchvision.transforms import v2

IMAGE_SIZE = 32
VOCABULARY = 1024
PADDING = 0
RESIZE = v2.Resize((IMAGE_SIZE, IMAGE_SIZE))
AUGMENT = v2.Compose([v2.RandomResizedCrop(IMAGE_SIZE, (0.9, 1.0)), v2.RandomHorizontalFlip()])

# An image and the tokens of its caption, or a batch of them.
Pair = tuple[Tensor, Tensor]


def read_pair(sample: dict[str, Any], transform: nn.Module) -> Pair | None:
    words = sample.get("txt", b"").lower().split()
    if not words:
        # Convoy leaves this sample out, and counts it.
        return None
    encoded = torch.frombuffer(bytearray(sample["png"]), dtype=torch.uint8)
    image = transform(decode_image(encoded, ImageReadMode.RGB))
    tokens = [1 + zlib.crc32(word) % (VOCABULARY - 1) for word in words]
    return image / 255, torch.tensor(tokens)


def decode(sample: dict[str, Any]) -> Pair | None:
    """`sample` has the bytes of each member by its extension, as in WebDataset."""
    return read_pair(sample, AUGMENT)


def validation_decode(sample: dict[str, Any]) -> Pair | None:
    return read_pair(sample, RESIZE)


def collate(samples: list[Pair]) -> Pair:
    images = torch.stack([image for image, _ in samples])
    captions = [tokens for _, tokens in samples]
    return images, pad_sequence(captions, batch_first=True, padding_value=PADDING)


class Clip(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.image_encoder = nn.Sequential(
            nn.Conv2d(3, width, 4, stride=4),
            nn.GELU(),
            nn.Conv2d(width, width, 2, stride=2),
            nn.GELU(),
            nn.Flatten(),
            nn.Linear(width * (IMAGE_SIZE // 8) ** 2, width),
        )
        self.words = nn.Embedding(VOCABULARY, width, padding_idx=PADDING)
        self.text_projection = nn.Linear(width, width)
        self.log_scale = nn.Parameter(torch.tensor(math.log(10.0)))

    def forward(self, images: Tensor, tokens: Tensor) -> Pair:
        """The features of both, scaled so that their products are the logits."""
        image_features = normalize(self.image_encoder(images)) * self.log_scale.exp()
        text_features = normalize(self.text_projection(self.words(tokens).sum(1)))
        return image_features, text_features


def setup(device: torch.device, width: int = 32, learning_rate: float = 0.003) -> dict[str, Any]:
    model = DistributedDataParallel(Clip(width).to(device))
    return {"model": model, "adamw": torch.optim.AdamW(model.parameters(), learning_rate)}


def step(state: dict[str, Any], batch: Pair, progress: Any) -> Tensor:
    images, texts = state["model"](*batch)
    all_images = torch.cat(all_gather(images))
    all_texts = torch.cat(all_gather(texts))
    partners = torch.arange(len(images), device=images.device) + len(images) * dist.get_rank()
    image_loss = cross_entropy(images @ all_texts.T, partners)
    text_loss = cross_entropy(texts @ all_images.T, partners)
    loss = (image_loss + text_loss) / 2

    state["adamw"].zero_grad()
    loss.backward()
    state["adamw"].step()
    return loss


def evaluate(state: dict[str, Any], batch: Pair) -> dict[str, Tensor]:
    """The share of images whose best caption in the batch is equal to their own."""
    _, tokens = batch
    images, texts = state["model"](*batch)
    best_captions = tokens[(images @ texts.T).argmax(1)]
    return {"accuracy": (best_captions == tokens).all(1).float().mean()}
