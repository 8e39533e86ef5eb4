"""One pass over photographs as PyTorch's users load them: decoded, randomly cropped to 224 x 224, mirrored, normalised."""

import argparse
import json
import pathlib
import time

import torch
import webdataset
from torch.utils.data import DataLoader, Dataset
from torchvision.datasets.folder import default_loader
from torchvision.io import ImageReadMode, decode_jpeg, read_file
from torchvision.transforms import v2

MEAN, STD = [0.485, 0.456, 0.406], [0.229, 0.224, 0.225]


def decoded(path: str) -> torch.Tensor:
    return decode_jpeg(read_file(path), mode=ImageReadMode.RGB)


WAYS = {"pillow": (default_loader, [v2.PILToTensor()]), "tensor": (decoded, [])}
# Samples that are shuffled among each other.
SHUFFLED = 1_000


def changes(*convert: v2.Transform) -> v2.Compose:
    crop = [v2.RandomResizedCrop(224, antialias=True), v2.RandomHorizontalFlip(), *convert]
    return v2.Compose([*crop, v2.ToDtype(torch.float32, scale=True), v2.Normalize(MEAN, STD)])


class Images(Dataset):
    def __init__(self, folder: str, way: str) -> None:
        self.files = sorted(str(path) for path in pathlib.Path(folder).rglob("*.[jJ][pP]*"))
        self.load, convert = WAYS[way]
        self.transform = changes(*convert)

    def __len__(self) -> int:
        return len(self.files)

    def __getitem__(self, index: int) -> torch.Tensor:
        return self.transform(self.load(self.files[index]))


def packed(folder: str) -> webdataset.WebDataset:
    """The images of tar archives, as the webdataset library reads them."""
    transform = changes()

    def sample(members: dict[str, bytes]) -> torch.Tensor:
        # Images that were small enough keep their names.
        image = members.get("jpg") or members["jpeg"]
        encoded = torch.frombuffer(bytearray(image), dtype=torch.uint8)
        return transform(decode_jpeg(encoded, mode=ImageReadMode.RGB))

    archives = sorted(str(path) for path in pathlib.Path(folder).rglob("*.tar"))
    return webdataset.WebDataset(archives, shardshuffle=len(archives)).shuffle(SHUFFLED).map(sample)


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("--folder")
    parser.add_argument("--way")
    parser.add_argument("--processes", type=int)
    parser.add_argument("--parent-pid", type=int)
    arguments = parser.parse_args()
    die_with_parent(arguments.parent_pid)
    torch.set_num_threads(1)
    # One process loads by itself.
    processes = arguments.processes if arguments.processes > 1 else 0
    if arguments.way == "webdataset":
        loader = DataLoader(packed(arguments.folder), batch_size=32, num_workers=processes)
    else:
        images = Images(arguments.folder, arguments.way)
        loader = DataLoader(images, batch_size=32, num_workers=processes, shuffle=True)
    start = time.perf_counter()
    count = sum(len(batch) for batch in loader)
    print(json.dumps({"images": count, "seconds": time.perf_counter() - start}))


main()
