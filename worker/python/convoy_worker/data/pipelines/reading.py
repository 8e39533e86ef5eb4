"""Takes apart any dataset or loader that streams, whose parts may come from both libraries."""

from typing import Any

from torch.utils.data import DataLoader, IterableDataset

from convoy_worker.data.pipelines import hugging_face, web_dataset
from convoy_worker.data.pipelines.custom_stages import names_used_by
from convoy_worker.data.pipelines.pipeline import (
    DECODE_CURE,
    Batching,
    Findings,
    Pipeline,
    Stage,
    Unsupported,
)

SUPPORTED_DATA_CURE = (
    "use a Dataset with __getitem__ and __len__, a pipeline of webdataset, or "
    "datasets.load_dataset(..., streaming=True)"
)


def is_streamed(data: Any) -> bool:
    """Whether a dataset or a loader has no indexes."""
    return isinstance(data.dataset if isinstance(data, DataLoader) else data, IterableDataset)


def take_apart(data: Any, findings: Findings, workers: int = 1) -> Pipeline:
    """`workers` is the number of a loader's processes that would each iterate over `data`."""
    if isinstance(data, DataLoader) and type(data).__iter__ is DataLoader.__iter__:
        return read_loader(data, findings)
    if hugging_face.is_pipeline(data):
        return hugging_face.StreamedDataset(findings).read(data, workers)
    if web_dataset.is_pipeline(data):

        def take_inner_apart(inner: Any, inner_workers: int) -> Pipeline:
            return take_apart(inner, findings, inner_workers)

        return web_dataset.WebDatasets(findings, take_inner_apart, workers).read(data)
    raise Unsupported(
        f"the data comes from iterating over a {type(data).__name__}, which Convoy can't resume or "
        "divide among workers",
        hint=[SUPPORTED_DATA_CURE, DECODE_CURE],
    )


def read_loader(loader: Any, findings: Findings) -> Pipeline:
    workers = max(loader.num_workers, 1)
    pipeline = take_apart(loader.dataset, findings, workers)
    pipeline.length *= workers
    add_loader(pipeline, loader, findings)
    return pipeline


def add_loader(pipeline: Pipeline, loader: Any, findings: Findings) -> None:
    collate = loader.collate_fn
    findings.objects.append(collate)
    if sets_seeds(loader.worker_init_fn):
        findings.skips_worker_init = True
    elif loader.worker_init_fn:
        findings.add_change(
            "worker_init_fn",
            "the loader's worker_init_fn is not run",
            "do its work in a stage, when that first runs in a process",
        )
    if loader.batch_size is None:
        # By default, this converts arrays to tensors.
        name = "DataLoader" if collate.__module__.startswith("torch.") else "collate_fn"
        pipeline.add_stage(Stage(name, lambda items: map(collate, items)))
    else:
        pipeline.add_batching("DataLoader", Batching(loader.batch_size, loader.drop_last, collate))


def sets_seeds(worker_init_fn: Any) -> bool:
    """Guesses from the names in its code. It may do other work too."""
    return any("seed" in name for name in names_used_by(worker_init_fn))
