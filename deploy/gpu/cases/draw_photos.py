"""Writes JPEG files in class folders, to stand in for photographs: draw_photos.py FOLDER"""

import sys
from pathlib import Path

from pictures import Pictures
from torchvision.transforms.functional import to_pil_image

for split, samples in (("train", 192), ("val", 48)):
    pictures = Pictures(samples, train=split == "train")
    for index in range(samples):
        image, label = pictures[index]
        folder = Path(sys.argv[1], split, f"class-{label}")
        folder.mkdir(parents=True, exist_ok=True)
        to_pil_image(image).resize((320, 240)).save(folder / f"{index}.jpg")
