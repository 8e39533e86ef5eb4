"""Makes batches for a user's script, from its own `dataset()` and `validation_dataset()`, from raw
samples that it decodes, or from Convoy's built-in data readers, and moves them to the device.
"""

import copy
import dataclasses
import os
from collections.abc import Callable, Mapping, MutableMapping
from typing import Any

import convoy_native
import torch
from torch.utils.data import ConcatDataset, DataLoader, Subset, default_collate

from convoy_worker.data.batch_file import DecodedBatch, should_pin
from convoy_worker.data.decoding import Decoder
from convoy_worker.data.loading import Request
from convoy_worker.data.pipelines.reading import is_streamed
from convoy_worker.data.pipelines.stream import Stream, complete_decoders, open_stream
from convoy_worker.data.samples import Image, file_of, find_images, innermost
from convoy_worker.process.errors import (
    SAMPLE_ATTRIBUTE,
    Code,
    ScriptError,
    explaining_sizes,
    list_names,
    requiring,
    return_cures,
)
from convoy_worker.script.script import Script
from convoy_worker.script.seeding import Seeder

# A longer tuple or dict is taken for a collection of samples, and not of columns or splits.
MAX_TUPLE_COLUMNS = 3
MAX_DICT_COLUMNS = 32

# A function that returns a new copy of one batch on each call.
BatchSource = Callable[[], Any]


class Datasets:
    """The script's training and validation datasets. Each loader process inherits its own copy.

    Both are None if the spec has a [data] table (`script.has_data`), since Convoy's readers then
    supply the batches. `validation` is also None if the script defines no such dataset. With
    `python.decode`, `decoder` takes the place of `training`, and of `validation` if the spec has
    `data.test`.
    """

    def __init__(self, script: Script, seeder: Seeder) -> None:
        self.script, self.seeder = script, seeder
        self.training: Any = self.open("dataset") if "dataset" in script.bound else None
        self.validation = self.open("validation_dataset")
        self.decoder = self.create_decoder() if script.has_decode else None
        # The first request for raw samples of each split, which the trial loads again.
        self.first_raw_requests: dict[str, Request] = {}
        self.samples = 0 if self.training is None else len(self.training)
        self.validation_samples = 0 if self.validation is None else len(self.validation)
        # The parts of the training dataset that have `set_epoch`, and the epoch last set on them.
        self.epoch_aware = with_set_epoch(self.training)
        self.epoch: int | None = None
        # A hint to add to shape errors, describing the sizes of the data shards (the parts of a
        # batch). `Runner.build` sets it. It is None if all have the same, even number of samples.
        self.size_hint: str | None = None

    def open(self, name: str) -> Any:
        # Use the same seed for both datasets, so that two calls of `random_split` give the same
        # split.
        self.seeder.seed("dataset")
        dataset = self.script.call(name)
        if dataset is None and name != "dataset":
            return None
        if isinstance(dataset, Stream):
            # The adapter of a Trainer has installed it.
            return None
        if is_streamed(dataset):
            open_stream(self.script, dataset, is_training=name == "dataset")
            return None
        subject = "the training dataset" if name == "dataset" else "the validation dataset"
        if isinstance(dataset, DataLoader):
            raise ScriptError(
                f"{name}() returns a DataLoader",
                hint="return its dataset instead, and move any collate_fn into collate()",
            )
        if not (hasattr(dataset, "__getitem__") and hasattr(dataset, "__len__")):
            raise ScriptError(
                f"{subject} is of type {type(dataset).__name__}, but workers load samples by index",
                hint=return_cures(dataset) or "use a Dataset with __getitem__ and __len__",
                code=Code.UNSUPPORTED_FEATURE,
            )
        with requiring(f"__len__ of {subject} must return its number of samples, as an int"):
            samples = len(dataset)
        reject_columns(dataset, subject, has_own_keys=self.script.has_sampler and name == "dataset")
        if not samples:
            raise ScriptError(
                f"{subject} has no samples",
                hint=f"check its paths, which are relative to {os.getcwd()}",
                code=Code.INVALID_DATA,
            )
        return dataset

    def create_decoder(self) -> Decoder:
        name = self.script.path.name
        if self.training is not None:
            raise ScriptError(
                f"{name} has its own training dataset, but the job spec has [data]",
                hint="remove dataset(), or remove [data] and python.decode",
            )
        _, test_samples = self.script.stream_samples
        if self.validation is not None and test_samples:
            raise ScriptError(
                f"{name} has its own validation dataset, but the job spec has data.test",
                hint="remove one of them",
            )
        complete_decoders(self.script)
        return Decoder(self.script, self.seeder)

    def set_epoch(self, epoch: int) -> None:
        if epoch == self.epoch or not self.epoch_aware:
            return
        self.seeder.seed("epoch", epoch)
        for dataset in self.epoch_aware:
            dataset.set_epoch(epoch)
        if len(self.training) != self.samples:
            raise ScriptError(
                f"set_epoch({epoch}) changes the number of samples from {self.samples} to "
                f"{len(self.training)}",
                hint="keep it the same",
            )
        self.epoch = epoch
        # `set_epoch` may have built new transforms, so search for random generators again.
        self.seeder.find_again()

    def load(self, request: Request) -> Any:
        """Reads and collates a batch. Its seed depends only on the request and the job's seed, so
        every process on every worker gets the same batch. Raw samples give a `DecodedBatch`.
        """
        if request.raw:
            return self.decode(request)
        dataset = self.training if request.is_training else self.validation
        # Set the epoch for validation too, since its samples may come from the same dataset object.
        self.set_epoch(request.epoch)
        self.seed_batch(request)
        if getattr(dataset, "__getitems__", None):
            samples = dataset.__getitems__(request.keys or request.indexes)
        else:
            samples = read_samples(dataset, request)
        return self.collate(samples, request)

    def decode(self, request: Request) -> DecodedBatch:
        assert self.decoder
        samples, kept = self.decoder.decode(request)
        self.seed_batch(request)
        return DecodedBatch(self.collate(samples, request) if samples else None, kept)

    def collate(self, samples: Any, request: Request) -> Any:
        if request.rows is not None:
            # Diagnostics ask for a part of a batch. Select it only after reading all samples, so
            # that each gets the same random numbers as in training.
            samples = [copy.deepcopy(samples[row]) for row in request.rows]
        collate = self.script.bound.get("collate", default_collate)
        if not request.is_training:
            return self.script.bound.get("validation_collate", collate)(samples)
        with explaining_sizes(None if collate is default_collate else self.size_hint):
            return collate(samples)

    def seed_batch(self, request: Request) -> None:
        # Checks ask for a *variant* to read the same samples with other random numbers.
        purpose = f"variant {request.variant}" if request.variant else "batch"
        # A validation batch has the same seed in every epoch.
        epoch = request.epoch if request.is_training else None
        # The first sample identifies a batch within its epoch. A custom sampler may repeat samples,
        # so its batches are identified by their position instead.
        batch_id = request.indexes[0] if request.position is None else request.position
        self.seeder.seed(purpose, epoch, batch_id)

    def describe(self, index: int, with_image: bool) -> tuple[str | None, Image | None]:
        """The file and the image of a training sample, as far as they can be found."""
        images = []
        if with_image:
            # Load a batch that holds the sample twice. A `collate` that mixes pairs of samples, as
            # MixUp does, then gets a pair, but no other image to mix in.
            request = Request(is_training=True, epoch=0, indexes=[index], rows=[0, 0])
            images = find_images(self.load(request), samples=2)
        return file_of(self.training, index), next(iter(images), None)

    def draw(self, request: Request) -> Image | None:
        """The image of the request's only raw sample, as `describe` finds it."""
        batch, _ = self.decode(request._replace(rows=[0, 0]))
        return next(iter(find_images(batch, samples=2)), None)

    def class_names(self) -> list[str]:
        dataset, _ = innermost(self.training, 0)
        names = getattr(dataset, "classes", None)
        if not isinstance(names, list | tuple):
            return []
        return [os.fsencode(str(name)).decode(errors="replace") for name in names]


def reject_columns(dataset: Any, subject: str, has_own_keys: bool) -> None:
    """Rejects a tuple or dict of columns, which would pass for a dataset with very few samples.
    `has_own_keys` means that a sampler chooses the keys, which then need not be indexes.
    """
    if isinstance(dataset, tuple) and 2 <= len(dataset) <= MAX_TUPLE_COLUMNS:
        lengths = {column_length(column) for column in dataset}
        if len(lengths) == 1 and None not in lengths:
            raise ScriptError(
                f"{subject} is a tuple of {len(dataset)} columns, but must have one item for each "
                "sample",
                hint="instead of (X, y), use TensorDataset(X, y) for tensors, or list(zip(X, y))",
            )
    if has_own_keys or not isinstance(dataset, Mapping) or len(dataset) > MAX_DICT_COLUMNS:
        return
    names = list(dataset.keys())
    if not names or len(names) != len(dataset) or not all(isinstance(name, str) for name in names):
        return
    if "train" in names:
        cures = ['use one of its splits, as in splits["train"]']
    else:
        cures = [
            "to take a part of a Hugging Face dataset, use select(range(n)) instead of a slice",
            'for a dict of columns, use datasets.Dataset.from_dict(columns).with_format("torch")',
        ]
    raise ScriptError(
        f"{subject} is a dict with the keys {list_names(names)}, but workers load samples by index",
        hint=cures,
    )


def column_length(value: Any) -> int | None:
    """The length of a list, or of an array that is not a scalar."""
    dimensions: int = getattr(value, "ndim", 0)
    return len(value) if isinstance(value, list) or dimensions else None


def read_samples(dataset: Any, request: Request) -> list[Any]:
    """Reads the samples one by one, recording the current one for `convoy stack` and for errors."""
    split = "training" if request.is_training else "validation"
    samples = []
    previous = convoy_native.set_activity("")
    try:
        for key in request.keys or request.indexes:
            convoy_native.set_activity(f"reading {split} sample {key}")
            samples.append(dataset[key])
    except Exception as error:
        file = file_of(dataset, key) if isinstance(key, int) and 0 <= key < len(dataset) else None
        vars(error)[SAMPLE_ATTRIBUTE] = f"{split} sample {key}" + (f" ({file})" if file else "")
        raise
    finally:
        convoy_native.set_activity(previous)
    return samples


def with_set_epoch(dataset: Any) -> list[Any]:
    """The datasets that have a `set_epoch` method, including those in a Subset or ConcatDataset."""
    if hasattr(dataset, "set_epoch"):
        return [dataset]
    if isinstance(dataset, Subset):
        return with_set_epoch(dataset.dataset)
    if isinstance(dataset, ConcatDataset):
        return [inner for part in dataset.datasets for inner in with_set_epoch(part)]
    return []


def reader_batch(
    batch: convoy_native.ReaderBatch,
    samples: int,
    image_shape: list[int],
    fields: list[tuple[str, list[int], bool]],
) -> BatchSource:
    """Converts a `ReaderBatch` from Convoy's readers to tensors. Each of `fields` is (name, shape,
    whether it holds integers). A classifier's batch has no fields, only labels.
    """

    def empty(shape: list[int], dtype: torch.dtype) -> torch.Tensor:
        return torch.empty([samples, *shape], dtype=dtype, device="cpu", pin_memory=should_pin())

    def read() -> Any:
        images = empty(image_shape, torch.float32)
        batch.copy_images(images)
        if not fields:
            labels = empty([], torch.int64)
            batch.copy_labels(labels)
            return images, labels
        targets = {}
        for index, (name, shape, is_integer) in enumerate(fields):
            floats = empty(shape, torch.float32)
            batch.copy_field(index, floats)
            targets[name] = empty(shape, torch.int64).copy_(floats) if is_integer else floats
        return images, dict(sorted(targets.items()))

    return read


def to_device(batch: Any, device: torch.device) -> Any:
    def move(value: Any) -> Any:
        if isinstance(value, torch.Tensor):
            return value.to(device, non_blocking=True)
        moved = value.to(device)
        # A `to` method that works in place may return nothing.
        return value if moved is None else moved

    return map_leaves(batch, move)


def map_leaves(value: Any, function: Callable[[Any], Any]) -> Any:
    """Applies `function` to the tensors of a batch, and to other objects that have a method `to`.
    Changes its containers in place where it can.
    """
    if isinstance(value, tuple):
        items = [map_leaves(item, function) for item in value]
        return type(value)(*items) if hasattr(value, "_fields") else type(value)(items)
    if isinstance(value, MutableMapping):
        for key in list(value):
            value[key] = map_leaves(value[key], function)
    elif isinstance(value, list):
        value[:] = [map_leaves(item, function) for item in value]
    elif callable(getattr(value, "to", None)):
        return function(value)
    elif dataclasses.is_dataclass(value):
        for field in dataclasses.fields(value):
            object.__setattr__(value, field.name, map_leaves(getattr(value, field.name), function))
    return value
