"""Handles a Trainer script's own calls of W&B and MLflow in a worker. They start no real run, which
only the rest of the script does. The numbers and images that they log go to `Receiver`.
"""

import os
import sys
from collections.abc import Callable
from pathlib import PurePath
from types import SimpleNamespace
from typing import Any

from convoy_worker.patches import trackers as patches
from convoy_worker.process.import_watch import ImportWatch

# The id and the name of MLflow's run and experiment.
STAND_IN_NAME = "convoy-worker"
# The methods of loggers and their runs that store something other than numbers and images.
UPLOAD_METHODS = (
    *patches.MLFLOW_UPLOADS.names,
    *("add_audio", "add_embedding", "add_histogram", "add_image_with_boxes", "add_mesh"),
    *("add_pr_curve", "add_text", "add_video", "log_audio", "log_video"),
)


def ignore(*_arguments: Any, **_options: Any) -> None:
    pass


class Receiver:
    """An adapter replaces these, if its steps can record what is logged."""

    log_values: Callable[[Any], None] = ignore
    log_image: Callable[[object, Any], None] = ignore
    # Gets the name of a function whose upload goes nowhere.
    note_upload: Callable[[str], None] = ignore


def noting_upload(name: str, upload: Callable[..., Any] = ignore) -> Callable[..., Any]:
    def note_and_upload(*arguments: Any, **options: Any) -> Any:
        Receiver.note_upload(name)
        return upload(*arguments, **options)

    return note_and_upload


class Sink:
    """Accepts any chain of attributes, items and calls, such as `run["loss"].append(x)`."""

    def __getattr__(self, name: str) -> Any:
        if name.startswith("_"):
            raise AttributeError(name)
        return noting_upload(name, Sink()) if name in UPLOAD_METHODS else Sink()

    def __call__(self, *_arguments: Any, **_options: Any) -> Any:
        return self

    def __getitem__(self, _key: Any) -> Any:
        return self

    def __setitem__(self, _key: Any, _value: Any) -> None:
        pass

    def __iter__(self) -> Any:
        return iter(())


def install() -> None:
    """The patches stay in place, since a hook may import a tracker during training."""
    # This covers the processes that the script starts.
    os.environ["WANDB_MODE"] = "disabled"
    ImportWatch(("wandb", *patches.MLFLOW_UNUSED.modules), patch).start()


def patch(module: str) -> None:
    patches.WANDB_START.wrap(lambda _name, start: starting_disabled_run(start), module)
    patches.WANDB_UNUSED.wrap(lambda *_: ignore, module)
    patches.MLFLOW_RUNS.wrap(lambda *_: MlflowRun(), module)
    patches.MLFLOW_LOGS.wrap(lambda name, _original: getattr(MlflowRun(), name), module)
    patches.MLFLOW_UNUSED.wrap(lambda *_: ignore, module)
    patches.MLFLOW_UPLOADS.wrap(lambda name, _original: noting_upload(name), module)


def start_run_of(trainer: Any, is_lightning: bool) -> None:
    """Starts the run of W&B that this Trainer would, for hooks that call `wandb.log`."""
    trackers = trainer.loggers if is_lightning else trainer.callback_handler.callbacks
    for tracker in trackers:
        classes = {kind.__name__ for kind in type(tracker).__mro__}
        if "WandbLogger" in classes:
            _ = tracker.experiment
        elif "WandbCallback" in classes and "wandb" in sys.modules:
            wandb = sys.modules["wandb"]
            if wandb.run is None:
                wandb.init()


def starting_disabled_run(start: Callable[..., Any]) -> Callable[..., Any]:
    def start_disabled_run(*arguments: Any, **options: Any) -> Any:
        run = start(*arguments, **options | {"mode": "disabled"})
        update_summary = run.log

        def log(data: Any, *_arguments: Any, **_options: Any) -> None:
            update_summary(data)
            Receiver.log_values(data)

        # Stopping the script runs its `finally` blocks, which must not end the run.
        vars(run).update(log=log, finish=ignore)
        patches.WANDB_LOG.replace(log)
        for name in patches.WANDB_UPLOADS.names:
            vars(run)[name] = noting_upload(name, getattr(run, name, ignore))
        patches.WANDB_UPLOADS.wrap(lambda name, _original: getattr(run, name))
        return run

    return start_disabled_run


class MlflowRun(Sink):
    """Stands in for a run and for an experiment. The arguments have MLflow's names."""

    experiment_id = name = STAND_IN_NAME
    info = SimpleNamespace(
        **dict.fromkeys(("artifact_uri", "experiment_id", "run_id", "run_name"), STAND_IN_NAME)
    )

    def __enter__(self) -> Any:
        return self

    def __exit__(self, *_exception: object) -> None:
        pass

    def log_metric(self, key: str, value: Any, *_arguments: Any, **_options: Any) -> None:
        Receiver.log_values({key: value})

    def log_metrics(self, metrics: Any, *_arguments: Any, **_options: Any) -> None:
        Receiver.log_values(metrics)

    def log_image(
        self, image: Any, artifact_file: str = "", key: str = "", *_: Any, **_options: Any
    ) -> None:
        Receiver.log_image(key or PurePath(artifact_file).stem, getattr(image, "image", image))

    def log_figure(self, figure: Any, artifact_file: str, **_options: Any) -> None:
        self.log_image(figure, artifact_file)
