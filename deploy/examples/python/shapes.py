"""Generated data for the examples, which you would replace with your own."""

import torch
from torch import Tensor

CLASSES = 3
SIZE = 64
Target = dict[str, Tensor]


class Shapes(torch.utils.data.Dataset):
    """Red, green and blue rectangles on noise, with boxes (left, top, right, bottom), masks and
    labels.
    """

    def __init__(self, samples: int, train: bool, max_shapes: int = 2) -> None:
        self.samples, self.train, self.max_shapes = samples, train, max_shapes

    def __len__(self) -> int:
        return self.samples

    def __getitem__(self, index: int) -> tuple[Tensor, Target]:
        # This stands in for reading a file, so an index always gives the same picture.
        generator = torch.Generator().manual_seed(2 * index + self.train)
        count = 1 + index % self.max_shapes
        image = 0.3 * torch.rand(3, SIZE, SIZE, generator=generator)
        corners = torch.randint(SIZE // 2, (count, 2), generator=generator)
        boxes = torch.cat(
            [
                corners,
                corners + torch.randint(SIZE // 4, SIZE // 2, (count, 2), generator=generator),
            ],
            dim=1,
        )
        labels = torch.randint(CLASSES, (count,), generator=generator)
        masks = torch.zeros(count, SIZE, SIZE, dtype=torch.bool)
        for mask, label, (left, top, right, bottom) in zip(
            masks, labels, boxes.tolist(), strict=True
        ):
            mask[top:bottom, left:right] = True
            image[label, top:bottom, left:right] = 1.0
        # Augment with the global generators as usual. Convoy seeds them for each sample.
        if self.train and torch.rand(()) < 0.5:
            image, masks = image.flip(-1), masks.flip(-1)
            boxes[:, [0, 2]] = SIZE - boxes[:, [2, 0]]
        return image, {"boxes": boxes.float(), "labels": labels, "masks": masks}
