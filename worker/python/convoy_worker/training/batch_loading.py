"""The part of a `Runner` through which Rust requests batches and receives them."""

from typing import Any

from convoy_worker.data.batch_file import KeptRows
from convoy_worker.data.datasets import BatchSource, Datasets
from convoy_worker.data.loading import Batch, Loader, Request
from convoy_worker.data.raw_file import RawFile, RawSample
from convoy_worker.data.read_ahead import ReadAhead
from convoy_worker.data.sampler import Sampler
from convoy_worker.data.samples import Image
from convoy_worker.process.errors import ConvoyError
from convoy_worker.training.debugging import Debugging

# The descriptor of a `RawFile`, and the fields of each `RawSample` in it.
RawParts = tuple[int, list[tuple[int, int, int, str, int]]]


class BatchLoading(Debugging):
    datasets: Datasets
    sampler: Sampler | None
    # These are set by `Runner.build`.
    loader: Loader
    read_ahead: ReadAhead

    def request_batch(self, is_training: bool, epoch: int, indexes: list[int]) -> Batch:
        """Starts loading these samples, without waiting. Pass the result to `fetch`."""
        return self.submit(Request(is_training, epoch, indexes))

    def request_draws(self, epoch: int, position: int, samples: int) -> tuple[Batch, list[int]]:
        """Requests the sampler's batch at `position` of an epoch. Also returns its indexes."""
        assert self.sampler
        request = self.sampler.request(epoch, position, samples)
        return self.submit(request), request.indexes

    def request_decoding(
        self, is_training: bool, epoch: int, raw: RawParts, size: int | None
    ) -> Batch:
        """Starts decoding raw samples. With a `size`, repeats or leaves out some to reach it."""
        request = self.raw_request(is_training, epoch, raw)._replace(size=size)
        split = "training" if is_training else "validation"
        self.datasets.first_raw_requests.setdefault(split, request)
        return self.submit(request)

    def raw_request(self, is_training: bool, epoch: int, raw: RawParts) -> Request:
        descriptor, fields = raw
        samples = [RawSample(*sample) for sample in fields]
        file = RawFile(descriptor, samples, self.read_ahead.close_later)
        return Request(is_training, epoch, [sample.index for sample in samples], raw=file)

    def kept_rows(self, source: Batch) -> KeptRows | None:
        """Waits until the batch is decoded. None if that failed; `fetch` then raises the error."""
        return source.kept_rows()

    def resize(self, source: Batch, size: int) -> Batch:
        """Decodes the same raw samples again, as a batch of another size."""
        return self.submit(source.request._replace(size=size))

    def submit(self, request: Request) -> Batch:
        batch = self.loader.submit(request)
        # When the batch is freed, its file is closed on the background thread.
        batch.close = self.read_ahead.close_later
        return batch

    def start_reading(self, source: BatchSource) -> None:
        """Starts reading a batch that `fetch` will be asked for next."""
        self.read_ahead.start(source)

    def nanoseconds_per_batch(self) -> int:
        return self.loader.nanoseconds_per_batch()

    def sampler_digest(self, epoch: int) -> str:
        assert self.sampler
        return self.sampler.digest(epoch)

    def describe_sample(self, index: int, with_image: bool) -> tuple[str | None, Image | None]:
        return self.datasets.describe(index, with_image)

    def draw_raw_sample(self, raw: RawParts) -> Image | None:
        return self.datasets.draw(self.raw_request(True, 0, raw))

    def class_names(self) -> list[str]:
        return self.datasets.class_names()

    def fetch(self, source: BatchSource) -> Any:
        """Waits for the batch, and returns a new copy of it on the device."""
        try:
            return self.read_ahead.fetch(source)
        except ConvoyError:
            if self.debugger and isinstance(source, Batch):
                # The exception was raised in a loader process, so load the batch again here, where
                # the debugger can stop at it.
                with self.debugger.examining_exceptions("the dataset"):
                    self.datasets.load(source.request)
            raise
