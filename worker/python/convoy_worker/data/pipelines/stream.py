"""Connects a script's pipeline to its job: the files go into the spec's [data], and the stages
decode the raw samples that Convoy reads from them.

As with a Trainer's settings, `convoy new` writes those keys, and a spec that differs is refused.
"""

import json
import math
import os
from collections.abc import Callable
from typing import Any, NoReturn

from torch.utils.data import DataLoader, Dataset, default_collate

from convoy_worker.data.pipelines.locations import patterns_for, without_secrets
from convoy_worker.data.pipelines.pipeline import (
    UNKNOWN_COUNT,
    Batching,
    Change,
    Findings,
    Pipeline,
    Source,
    Stage,
    Unsupported,
)
from convoy_worker.data.pipelines.reading import add_loader, take_apart
from convoy_worker.process.errors import Code, ScriptError, list_names, truncate
from convoy_worker.process.needed_keys import need
from convoy_worker.script.contract import accepts, is_function
from convoy_worker.script.script import Script

# Between the paths of one key. `split_list` in `common/src/redaction.rs` parses such a list.
SEPARATOR = "::"
MAX_QUOTED_BYTES = 300


class Decoders:
    """The hook `decode_sample` of a script with a pipeline."""

    def __init__(self) -> None:
        # The sources of the training data (True) and of the validation data.
        self.sources: dict[bool, list[Source]] = {}

    def __call__(self, sample: dict[str, Any], source: int, is_training: bool) -> Any:
        return self.find(source, is_training).decode(sample)

    def find(self, source: int, is_training: bool) -> Source:
        sources = self.sources[is_training]
        # A spec may mix several sources for a pipeline that has one.
        return sources[source if len(sources) > 1 else 0]


def used_columns(script: Script, source: int, is_training: bool) -> list[str] | None:
    decoders = script.decode_sample
    if isinstance(decoders, Decoders) and is_training in decoders.sources:
        return decoders.find(source, is_training).columns
    return None


class Stream(Dataset[Any]):
    """The training or the validation pipeline of a script. For the adapters of Trainers, it stands
    in for a dataset with the samples of one epoch.
    """

    def __init__(self, script: Script, data: Any, is_training: bool, devices: int = 1) -> None:
        """`data` is a dataset or a loader, which each of the script's `devices` would read."""
        self.script = script
        self.is_training = is_training
        self.split = "training" if is_training else "validation"
        self.pid = os.getpid()
        _, test_samples = script.stream_samples
        test_counts = [test_samples] if test_samples else []
        counts = script.source_samples if is_training else test_counts
        # The samples in the spec's files, or 0 if it names none.
        self.file_samples = sum(counts)
        self.findings = Findings(counts, devices, report=self.refuse_later)
        try:
            self.pipeline = take_apart(data, self.findings)
            if len(self.pipeline.sources) == 1 and len(counts) > 1:
                self.findings = Findings([self.file_samples], devices, report=self.refuse_later)
                self.pipeline = take_apart(data, self.findings)
        except Unsupported as error:
            self.findings = Findings(counts, devices)
            self.pipeline = self.with_own_function(data, error)
        # The samples of the script's epoch, on all devices. It may be infinite.
        self.epoch_samples = round(self.pipeline.length * devices, 3)

    def __len__(self) -> int:
        return round(self.epoch_samples)

    def __getitem__(self, index: Any) -> NoReturn:
        raise ScriptError(f"the {self.split} data is streamed, so it has no sample {index}")

    def is_one_pass(self) -> bool:
        """Whether an epoch of the script takes each sample of the files once."""
        is_single = len(self.pipeline.sources) == 1
        return is_single and math.isclose(self.epoch_samples, self.file_samples or UNKNOWN_COUNT)

    def with_own_function(self, data: Any, error: Unsupported) -> Pipeline:
        """Lets the script's `decode` replace data that can't be taken apart, if the spec asks."""
        function = own_function(self.script, self.is_training)
        if function is None or not self.file_samples:
            raise error
        is_loader = isinstance(data, DataLoader)
        self.script.warn(
            Code.IGNORED_CODE,
            f"Convoy does not run the {type(data.dataset if is_loader else data).__name__} of the "
            f"{self.split} data. It reads the spec's files instead, and calls decode()",
        )
        pipeline = Pipeline([source_with(function)], self.file_samples / self.findings.devices)
        self.findings.shuffles = self.findings.divides_by_rank = True
        if is_loader:
            add_loader(pipeline, data, self.findings)
        return pipeline

    def install(self) -> None:
        script = self.script
        self.declare_files()
        for change in self.findings.changes:
            self.refuse(change)
        self.describe_differences()
        if not isinstance(script.decode_sample, Decoders):
            script.decode_sample = Decoders()
        script.decode_sample.sources[self.is_training] = self.pipeline.sources
        script.decode_roots[f"{self.split}_stages"] = self.findings.objects

    def refuse(self, change: Change) -> None:
        effect = change.effect if self.is_training else f"in validation, {change.effect}"
        self.script.refuse_unless_accepted(change.name, effect, change.cure)

    def refuse_later(self, change: Change) -> None:
        self.refuse(change)
        if os.getpid() != self.pid and not self.script.is_trial:
            # The loader process was forked before the worker began to enforce refusals.
            self.script.refusals.enforce()

    def describe_differences(self) -> None:
        script = self.script
        findings = self.findings
        if findings.skips_worker_init:
            script.warn(
                Code.IGNORED_CODE,
                f"the {self.split} loader's worker_init_fn is not run, and Convoy sets the seeds",
                "if it does more than set seeds, move that work into a stage of the pipeline",
            )
        if not self.is_training:
            return
        script.notes += dict.fromkeys(findings.notes)
        if script.is_main and not findings.shuffles:
            script.refuse_unless_accepted(
                "unshuffled_data",
                "the training pipeline does not shuffle, but Convoy does",
                "if the order does not matter, add shuffle() to the pipeline",
            )
        if findings.filters:
            script.refuse_unless_accepted(
                "filtered_samples",
                f"Convoy does not replace the samples that {list_names(findings.filters)} drops "
                "with new ones, so their batches have fewer distinct samples",
                "or filter the files beforehand, and remove that stage",
            )

    def declare_files(self) -> None:
        script = self.script
        sources = self.pipeline.sources
        if len(sources) > 1 and not self.is_training:
            raise Unsupported(
                "the validation pipeline mixes several datasets",
                hint="list all their files in one dataset",
            )
        key = "test" if not self.is_training else "train" if len(sources) == 1 else "sources"
        value = spec_value(sources)
        given = script.data.get(key)
        if self.file_samples and len(sources) in (1, len(self.findings.counts)):
            if value is not None and not is_same(value, given):
                script.refuse_unless_accepted(
                    f"data.{key}",
                    f"the script's {self.split} pipeline implies data.{key} = {quote(value)}, but "
                    f"the spec has {'other sources' if given is None else quote(given)}",
                    "change one to match the other",
                )
            return
        if not self.is_training and not script.has_decode:
            raise Unsupported(
                "the validation data is streamed, but the training data is not",
                hint="stream both, or load the validation samples into a list",
            )
        if value is None:
            raise Unsupported(
                f"the {self.split} pipeline gets its files through a command or a protocol that "
                "Convoy does not know",
                hint="name them by their paths, or by URLs with s3://, gs://, hf:// or https://",
            )
        text = json.dumps(value)
        if without_secrets(text) != text:
            flags = f"--set python.decode=true --set data.format=raw --set data.{key}=..."
            raise Unsupported(
                f"the {self.split} pipeline has a password, token or signature in {quote(value)}, "
                "which Convoy does not copy into the spec",
                hint=[
                    "use URLs with s3://, gs:// or hf://, whose credentials stay outside the spec",
                    f"or store it in the spec yourself: pass {flags} to `convoy new`",
                ],
            )
        need("python.decode", True)
        need(f"data.{key}", value)
        keys = 'python.decode = true, data.format = "raw"'
        raise ScriptError(
            f"the script streams its {self.split} data, but the spec does not name its files",
            hint=[
                "write a new spec with `convoy new`",
                f"or set {keys} and data.{key} = {quote(value)}",
            ],
        )


def open_stream(script: Script, data: Any, is_training: bool) -> None:
    """Installs what a script without a Trainer returns from `dataset` or `validation_dataset`."""
    stream = Stream(script, data, is_training)
    stream.install()
    if not stream.is_one_pass() and not (is_training and "steps" in script.training):
        length = "never end" if stream.epoch_samples == math.inf else f"have {len(stream)} samples"
        cure = "to choose their length, set training.steps and training.evaluate_every_steps"
        script.refuse_unless_accepted(
            "epoch_length",
            f"the epochs of the {stream.split} pipeline {length}, but the job's have the "
            f"{stream.file_samples} of its files",
            cure if is_training else "to evaluate on fewer, name fewer files",
        )
    if stream.pipeline.batching:
        install_batching(script, stream.pipeline.batching, is_training)


def install_batching(script: Script, batching: Batching, is_training: bool) -> None:
    name = "collate" if is_training else "validation_collate"
    own = vars(script.module).get(name)
    if is_function(own) and own is not batching.collate_fn:
        script.warn(
            Code.IGNORED_CODE,
            f"Convoy does not call {name}(), since the pipeline forms the batches",
        )
    if is_training:
        # The stages for training batches may augment, so validation must not inherit them.
        script.bound.setdefault("validation_collate", script.bound.get(name, default_collate))
        script.loader_batch_size = batching.size
        if batching.drops_last:
            need("training.drop_last", True)
    script.bound[name] = batching.collate


def complete_decoders(script: Script) -> None:
    """Gives the script's own function to a split that has files in the spec, but no pipeline."""
    decoders = script.decode_sample
    if not isinstance(decoders, Decoders):
        return
    _, test_samples = script.stream_samples
    for is_training in {True, not test_samples} - decoders.sources.keys():
        function = own_function(script, is_training)
        if function is None:
            key = "data.train" if is_training else "data.test"
            raise ScriptError(
                f"the spec has {key}, but the script has no pipeline that Convoy runs on its files",
                hint="remove that key" if not is_training else "define dataset() or decode(sample)",
            )
        decoders.sources[is_training] = [source_with(function)]


def source_with(decode: Callable[[Any], Any]) -> Source:
    return Source([], [Stage("decode", lambda samples: map(decode, samples))])


def own_function(script: Script, is_training: bool) -> Callable[[Any], Any] | None:
    for name in ["decode"] if is_training else ["validation_decode", "decode"]:
        function: Any = vars(script.module).get(name)
        if accepts(function, ("sample",)):
            return script.bind(function, ("sample",))
    return None


def spec_value(sources: list[Source]) -> Any:
    """The value of `data.train` or `data.test` for one source, or else of `data.sources`. None if
    Convoy can't name their files.
    """
    tables = []
    for number, source in enumerate(sources, start=1):
        patterns = patterns_for(source.files)
        if not patterns:
            return None
        weight = float(f"{source.weight:.6g}")
        tables.append(
            {"name": f"source-{number}", "train": SEPARATOR.join(patterns), "weight": weight}
        )
    return tables if len(tables) > 1 else tables[0]["train"]


def is_same(value: Any, given: Any) -> bool:
    """Compares two values like those of `spec_value`. Sources may have other names."""
    if isinstance(value, str):
        return isinstance(given, str) and normalized(value) == normalized(given)
    total = sum(table["weight"] for table in given)
    return all(
        is_same(own["train"], table["train"])
        and math.isclose(own["weight"], table["weight"] / total, rel_tol=1e-3)
        for own, table in zip(value, given, strict=True)
    )


def normalized(paths: str) -> list[str]:
    """URLs are compared as they are written, so their list need not be parsed."""
    return [paths] if "://" in paths else list(map(os.path.realpath, paths.split(SEPARATOR)))


def quote(value: Any) -> str:
    """Leaves out the passwords and signatures of URLs."""
    return truncate(without_secrets(json.dumps(value)), MAX_QUOTED_BYTES)
