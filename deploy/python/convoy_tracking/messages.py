"""The messages that `convoy track` sends, and their conversion to what trackers accept.

Standard input has one JSON value per line: first a `Job`; then any number of {"rows", "tags"}, with
the rows of `convoy metrics` from the first step on; and last {"state", "model"}, when the job is
over or no longer followed. An {"image"} comes after the rows of earlier steps, and before its own
step's row.
"""

import base64
import io
import math
import re
import zlib
from collections.abc import Iterator
from typing import Any, TypedDict


class Job(TypedDict):
    identity: str
    job: str
    submitted_ms: int
    spec: dict[str, Any]


class Image(TypedDict):
    step: int
    name: str
    # The file, in Base64.
    png: str


def parameters(table: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """The values of a spec, by their keys as `--set` takes them."""
    for key, value in table.items():
        if isinstance(value, dict):
            yield from parameters(value, f"{prefix}{key}.")
        # The values of `[env]` are left out, since they may be secrets.
        elif value is not None and prefix != "env.":
            yield prefix + key, value


def points(row: dict[str, Any]) -> dict[str, float]:
    """The metrics of one row. `epoch` comes last, so that its arrival marks the row as complete."""
    values = {
        name: math.nan if value is None else value
        for name, value in row.items()
        if name not in ("step", "epoch")
    }
    return values | {"epoch": row["epoch"]}


def as_path(name: str) -> str:
    """Both trackers use names as paths, so these must be relative and have only one spelling."""
    if not name.startswith("..") and {"", ".", ".."}.isdisjoint(name.split("/")):
        return name
    # Keep only the first part as a folder: in MLflow's file store, one name can't also be the
    # folder of other names.
    group = re.match(r"\w+/(?=.)", name)
    start = group.end() if group else 0
    return name[:start] + re.sub("[./]", "_", name[start:])


def image_key(name: str) -> str:
    """A valid key for the image. If the name must be changed, a checksum keeps it distinct from
    similar names.
    """
    key = as_path(re.sub(r"[^A-Za-z0-9_./ -]", "_", name))
    return key if key == name else f"{key}-{zlib.crc32(name.encode()):08x}"


def decode(image: Image) -> Any:
    import PIL.Image

    return PIL.Image.open(io.BytesIO(base64.b64decode(image["png"])), formats=["PNG"])
