"""Compresses the wheels in a folder again at zlib's highest level, which `wheel pack` can't use."""

import io
import sys
from pathlib import Path
from zipfile import ZipFile

HIGHEST_LEVEL = 9


def recompress(wheel: Path) -> None:
    original = io.BytesIO(wheel.read_bytes())
    with ZipFile(original) as source, ZipFile(wheel, "w") as target:
        for entry in source.infolist():
            target.writestr(entry, source.read(entry), compresslevel=HIGHEST_LEVEL)


if __name__ == "__main__":
    for path in Path(sys.argv[1]).glob("*.whl"):
        recompress(path)
