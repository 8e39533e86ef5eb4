"""The raw samples of one batch, for `python.decode`. Rust writes a pickle of each to an in-memory
file. The worker passes the file's descriptor to a loader process without reading it.
"""

import mmap
import os
import pickle
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple


class RawSample(NamedTuple):
    # Its position in its split.
    index: int  # type: ignore[assignment]
    # The position of its source in `data.sources`, or 0.
    source: int
    # How many passes over that source came before; 0 in an evaluation.
    pass_index: int
    # Its file, and its key or row.
    name: str
    pickle_bytes: int


class RawFile:
    def __init__(
        self, descriptor: int, samples: list[RawSample], close: Callable[[int], None] = os.close
    ) -> None:
        """Takes over `descriptor`, and calls `close` for it when this object is freed."""
        self.descriptor = descriptor
        self.samples = samples
        self.close = close

    def read(self) -> Iterator[tuple[RawSample, dict[str, Any]]]:
        """Yields each sample with a new dict of its members or columns."""
        with mmap.mmap(self.descriptor, 0, prot=mmap.PROT_READ) as mapped:
            start = 0
            for sample in self.samples:
                end = start + sample.pickle_bytes
                with memoryview(mapped)[start:end] as view:
                    contents = pickle.loads(view)
                yield sample, contents
                start = end

    def __del__(self) -> None:
        self.close(self.descriptor)
