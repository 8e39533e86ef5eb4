"""The versions of Python and of libraries that Convoy is tested with.

`cargo xtask test --long versions` runs the tests with the oldest and with the newest of each, which
`worker/python/tests/versions` pins.
"""

import re
import sys
from typing import NamedTuple

from convoy_worker.process.errors import Code, NodeError
from convoy_worker.process.known_errors import LOCAL_PYTHON_CURE

# The major and the minor number.
Version = tuple[int, int]


class Library(NamedTuple):
    name: str
    oldest: Version
    newest: Version

    def require(self, installed: str) -> None:
        """Fails if the `installed` version is too old."""
        version = parse(installed)
        if version and version < self.oldest:
            raise NodeError(
                f"{sys.executable} has {self.name} {installed}, but Convoy needs "
                f"{to_text(self.oldest)} or newer",
                hint=or_other_python("upgrade it"),
                code=Code.MISSING_PROGRAM,
            )

    def notes(self, installed: str) -> list[str]:
        """A note if the `installed` version is too new to have been tested."""
        version = parse(installed)
        if version is None or version <= self.newest:
            return []
        tested = to_text(self.newest)
        note = (
            f"Convoy is tested with {self.name} up to {tested}, and this is {installed}; if the "
            f"job fails for no other reason, try {self.name} {tested}"
        )
        return [note]


# `BOOTSTRAP` in `common/process/src/python.rs` rejects an older Python, which can't load this code.
PYTHON = Library("Python", (3, 10), (3, 15))
TORCH = Library("torch", (2, 5), (2, 16))
TRANSFORMERS = Library("transformers", (4, 50), (5, 27))
LIGHTNING = Library("Lightning", (2, 1), (2, 6))
DATASETS = Library("datasets", (3, 6), (5, 3))
WEBDATASET = Library("webdataset", (0, 2), (1, 0))
# These are patched if a script imports them, but any version is accepted.
ACCELERATE = Library("accelerate", (1, 5), (1, 16))
TORCHVISION = Library("torchvision", (0, 20), (0, 29))
WANDB = Library("wandb", (0, 32), (0, 32))
MLFLOW = Library("MLflow", (3, 19), (3, 19))


def or_other_python(cure: str) -> list[str]:
    """The hints for a Python that lacks something, which `cure` would add."""
    return [
        cure,
        LOCAL_PYTHON_CURE,
        "on a cluster node, you can also set `python` in the agent's configuration",
    ]


def parse(version: str) -> Version | None:
    """None for a version that does not begin with two numbers, as a private build may have."""
    match = re.match(r"(\d+)\.(\d+)", str(version))
    return (int(match[1]), int(match[2])) if match else None


def to_text(version: Version) -> str:
    return f"{version[0]}.{version[1]}"
