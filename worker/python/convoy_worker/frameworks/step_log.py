"""Collects what a Trainer's hooks send to a logger or a tracker during a step. Numbers become the
job's logged values, and images its images.
"""

import contextlib
import re
import weakref
from collections.abc import Iterator, Mapping
from numbers import Real
from typing import Any, ClassVar

import torch
from torch import Tensor

from convoy_worker.distributed.rank import Rank
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.job_code import calling_line
from convoy_worker.script.call_graph import CallGraph, mentions
from convoy_worker.script.script import Script
from convoy_worker.script.takeover import TrainerCall
from convoy_worker.script.trackers import UPLOAD_METHODS, Receiver
from convoy_worker.training import images, reports

# Trainers and hooks add these to the values that they log.
COUNTERS = ("epoch", "step")
# The hooks of both Trainers that run within steps.
STEP_HOOK = re.compile(
    r"on_(train_batch|train_epoch|validation|epoch|step|substep)_\w+|on_(evaluate|log)"
    r"|(training|validation)_step"
)
UPLOAD_CALL = re.compile(
    r"(.*\.)?(wandb|mlflow|experiment)(\.\w+)?\."
    rf"({'|'.join(map(re.escape, UPLOAD_METHODS))}|link_model|save)"
    r"|wandb\.(Audio|Histogram|Html|Object3D|Plotly|Table|Video|plot\.\w+)"
)


class StepLog:
    """What one rank logs in one step."""

    # A rank has an entry only during a step. What it logs at other times is dropped.
    by_rank: ClassVar["weakref.WeakKeyDictionary[Rank, StepLog]"] = weakref.WeakKeyDictionary()

    def __init__(self, script: Script, trainer: Any) -> None:
        self.script = script
        self.trainer = trainer
        self.values: dict[str, Any] = {}

    @contextlib.contextmanager
    def recording(self) -> Iterator[None]:
        """Surrounds the step of the current rank."""
        Receiver.log_values = log_values
        Receiver.log_image = log_image
        Receiver.note_upload = note_upload
        rank = Rank.current
        StepLog.by_rank[rank] = self
        try:
            yield
        finally:
            del StepLog.by_rank[rank]

    def add(self, name: object, value: Any) -> None:
        """Takes numbers and W&B's images, refuses its other media, and ignores the rest."""
        if isinstance(value, Real) or (isinstance(value, Tensor) and value.numel() == 1):
            if name not in COUNTERS:
                self.values[str(name)] = value.detach() if isinstance(value, Tensor) else value
            return
        items = value if isinstance(value, list) else [value]
        pictures = []
        for item in items:
            media_type = getattr(item, "_log_type", None)
            if media_type == "image-file":
                pictures.append(item.image)
            elif media_type:
                note_upload(f"wandb.{type(item).__name__}")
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


def note_upload(function: str) -> None:
    """Outside steps nothing is lost, since the rest of the script repeats the call."""
    if log := StepLog.by_rank.get(Rank.current):
        refuse_upload(log.script, calling_line(log.script.path), function)


def find_uploads(script: Script, call: TrainerCall) -> None:
    """Finds the uploads that hooks make only in some steps, such as after a best epoch."""
    if not mentions(script, "wandb", "mlflow", "experiment"):
        return
    if call.is_lightning:
        owners = [call.arguments["model"], *call.trainer.callbacks]
    else:
        owners = [call.trainer, *call.trainer.callback_handler.callbacks]
    classes = {kind.__name__ for owner in owners for kind in type(owner).__mro__}
    graph = CallGraph(script)
    methods = [function for function in graph.functions if function.owner in classes]
    hooks = [method for method in methods if STEP_HOOK.fullmatch(method.name)]
    for line, function in graph.find_calls(hooks, UPLOAD_CALL):
        refuse_upload(script, line, function)


def refuse_upload(script: Script, line: str, function: str) -> None:
    script.refuse_unless_accepted(
        "tracker_uploads",
        f"{line}: {function}() stores nothing during training",
        "save the file in $CONVOY_OUTPUT_DIR instead, or upload it after the training call",
    )
