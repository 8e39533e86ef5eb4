"""Replaces the Trainer's loggers. Numbers become the job's logged values, and images its images.

The real loggers would write from every worker, and again when a step is repeated. They get the
job's values afterwards, in the rest of the script.
"""

import os
import weakref
from collections.abc import Mapping
from numbers import Real
from typing import Any, ClassVar

import torch
from torch import Tensor

from convoy_worker.distributed.rank import Rank
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.script.script import Script
from convoy_worker.training import images, reports

# Lightning adds these to the values that it logs.
COUNTERS = ("epoch", "step")


class StepLog:
    """What one rank logs in one step."""

    # A rank has an entry only during a step. What it logs at other times is dropped.
    by_rank: ClassVar["weakref.WeakKeyDictionary[Rank, StepLog]"] = weakref.WeakKeyDictionary()

    def __init__(self, script: Script, trainer: Any) -> None:
        self.script = script
        self.trainer = trainer
        self.values: dict[str, Any] = {}

    def add(self, name: object, value: Any) -> None:
        """Ignores what is neither a number nor one of W&B's images, or a list of those."""
        if isinstance(value, Real) or (isinstance(value, Tensor) and value.numel() == 1):
            if name not in COUNTERS:
                self.values[str(name)] = value.detach() if isinstance(value, Tensor) else value
            return
        items = value if isinstance(value, list) else [value]
        pictures = [item.image for item in items if getattr(item, "_log_type", "") == "image-file"]
        if pictures:
            self.add_image(name, pictures)

    def add_image(self, name: object, image: Any) -> None:
        if isinstance(image, list | tuple):
            for index, item in enumerate(image[: reports.MAX_IMAGES]):
                self.add_image(f"{name}-{index}" if len(image) > 1 else name, item)
            return
        if Rank.current.index != 0:
            return
        # Keep the end of a long name, which tends to be what tells it from others.
        short_name = str(name).encode()[-reports.MAX_NAME_BYTES :].decode(errors="ignore")
        try:
            self.script.log_image(short_name, pixels_of(short_name, image))
        except images.ImageTooLarge as error:
            self.script.warn(Code.IGNORED_CODE, f"{short_name!r} is not saved, since {error}")
        except ScriptError:
            self.script.warn(
                Code.IGNORED_CODE,
                f"the logged image {short_name!r} is not saved",
                "log a tensor, an array, a PIL image or a Matplotlib figure",
            )


def pixels_of(name: str, image: Any) -> Tensor:
    """A copy, since the script may reuse its tensor or figure before the step is committed."""
    if hasattr(image, "savefig"):
        from matplotlib.backends.backend_agg import FigureCanvasAgg

        canvas = FigureCanvasAgg(image)
        content, (width, height) = canvas.print_to_buffer()
        image = torch.frombuffer(bytearray(content), dtype=torch.uint8).view(height, width, 4)
    return images.as_batch(name, image).clone()


def log_values(values: Any) -> None:
    log = StepLog.by_rank.get(Rank.current)
    if log and isinstance(values, Mapping):
        for name, value in values.items():
            log.add(name, value)


def log_image(name: object, image: Any) -> None:
    if log := StepLog.by_rank.get(Rank.current):
        log.add_image(name, image)


class Sink:
    """Accepts any chain of attributes, items and calls, such as `run["loss"].append(x)`."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return Sink()

    def __call__(self, *_arguments: Any, **_options: Any) -> Any:
        return self

    def __getitem__(self, _key: Any) -> Any:
        return self

    def __setitem__(self, _key: Any, _value: Any) -> None:
        pass

    def __iter__(self) -> Any:
        return iter(())


class Experiment(Sink):
    """The methods and argument names are those of TensorBoard's writer and W&B's run."""

    def add_scalar(self, tag: str, scalar_value: Any, *_arguments: Any, **_options: Any) -> None:
        log_values({tag: scalar_value})

    def add_scalars(self, main_tag: str, tag_scalar_dict: Any, *_: Any, **_options: Any) -> None:
        log_values({f"{main_tag}/{name}": value for name, value in tag_scalar_dict.items()})

    def add_image(self, tag: str, img_tensor: Any, *_arguments: Any, **_options: Any) -> None:
        log_image(tag, img_tensor)

    add_images = add_image

    def add_figure(
        self, tag: str, figure: Any, global_step: Any = None, close: bool = True, **_options: Any
    ) -> None:
        log_image(tag, figure)
        if close:
            from matplotlib import pyplot

            for item in figure if isinstance(figure, list) else [figure]:
                pyplot.close(item)

    def log(self, data: Any, *_arguments: Any, **_options: Any) -> None:
        log_values(data)

    log_metrics = log


class JobLogger(Sink):
    """Stands in for one of the script's loggers. All ranks share it."""

    def __init__(self, real: Any) -> None:
        self.real_type = type(real)
        self.experiment = Experiment()
        # Other loggers would start a run, or ask their server, to answer these.
        is_local = any(
            kind.__name__ in ("TensorBoardLogger", "CSVLogger") for kind in type(real).__mro__
        )
        self.name = real.name if is_local else "lightning_logs"
        self.version = real.version if is_local else 0
        self.save_dir = existing_folder(real.save_dir)
        self.log_dir = self.root_dir = existing_folder(real.log_dir if is_local else None)

    @property  # type: ignore[misc]
    def __class__(self) -> type:
        """Scripts choose what to call with `isinstance(logger, TensorBoardLogger)`."""
        return self.real_type

    def log_metrics(self, metrics: Any, step: Any = None) -> None:
        log = StepLog.by_rank.get(Rank.current)
        # What the Trainer logs in a validation becomes the job's metrics instead.
        if log and not log.trainer.validating:
            log_values(metrics)

    def log_image(self, key: str, images: Any, *_arguments: Any, **_options: Any) -> None:
        log_image(key, images)


def existing_folder(path: Any) -> str:
    """A logger creates its folder when it starts, so that exists only if the script has made it."""
    if path and os.path.isdir(path):
        return os.fspath(path)
    reports.OUTPUT_FOLDER.mkdir(parents=True, exist_ok=True)
    return str(reports.OUTPUT_FOLDER)
