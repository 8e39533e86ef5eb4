"""Replaces the Trainer's loggers. Numbers become the job's logged values, and images its images.

The real loggers would write from every worker, and again when a step is repeated. They get the
job's values afterwards, in the rest of the script.
"""

import os
from typing import Any

from convoy_worker.distributed.rank import Rank
from convoy_worker.frameworks.step_log import StepLog, log_image, log_values
from convoy_worker.script.trackers import Sink
from convoy_worker.training import reports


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
