"""Exports a job to MLflow or W&B. `convoy track` embeds this file, so it imports nothing from this package.

Standard input has one JSON value per line: first a `Job`; then any number of {"rows", "tags"}, with
the rows of `convoy metrics` from the first step on; and last {"state", "model"}, when the job is over
or no longer followed. An {"image"} comes after the rows of earlier steps, and before its own step's row.
"""

import base64
import io
import json
import math
import os
import re
import shutil
import signal
import socket
import sys
import time
import zlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any, TypedDict

MAX_RETRY_SECONDS = 30
# Attempts to open the run; they take about 13 minutes. The limit is needed because the libraries
# report a wrong address, a bad certificate or a deleted run in the same way as an outage.
MAX_ATTEMPTS_BEFORE_SUCCESS = 30
# Attempts to upload a file; they take about 5 minutes. Each follows a successful request to the
# server, so only its artifact store can be unreachable.
MAX_UPLOAD_ATTEMPTS = 15
# Attempts to send one message; they take about 13 minutes. Each follows a successful request, so
# the server is up and is rejecting this message.
MAX_REJECTIONS = 30


class Job(TypedDict):
    identity: str
    job: str
    submitted_ms: int
    spec: dict[str, Any]


class Image(TypedDict):
    step: int
    name: str
    # The file, in Base64.
    png: str


class RetryError(Exception):
    pass


class ExportError(Exception):
    """Ends the exporter with its message."""


def parameters(table: dict[str, Any], prefix: str = "") -> Iterator[tuple[str, Any]]:
    """The values of a spec, by their keys as `--set` takes them."""
    for key, value in table.items():
        if isinstance(value, dict):
            yield from parameters(value, f"{prefix}{key}.")
        # The values of `[env]` are left out, since they may be secrets.
        elif value is not None and prefix != "env.":
            yield prefix + key, value


def points(row: dict[str, Any]) -> dict[str, float]:
    """The metrics of one row. `epoch` comes last, so that its arrival marks the row as complete."""
    values = {name: math.nan if value is None else value for name, value in row.items() if name not in ("step", "epoch")}
    return values | {"epoch": row["epoch"]}


def as_path(name: str) -> str:
    """Both trackers use names as paths, so these must be relative and have only one spelling."""
    if not name.startswith("..") and {"", ".", ".."}.isdisjoint(name.split("/")):
        return name
    # Keep only the first part as a folder: in MLflow's file store, one name can't also be the
    # folder of other names.
    group = re.match(r"\w+/(?=.)", name)
    start = group.end() if group else 0
    return name[:start] + re.sub("[./]", "_", name[start:])


def image_key(name: str) -> str:
    """A valid key for the image. If the name must be changed, a checksum keeps it distinct from similar names."""
    key = as_path(re.sub(r"[^A-Za-z0-9_./ -]", "_", name))
    return key if key == name else f"{key}-{zlib.crc32(name.encode()):08x}"


def decode(image: Image) -> Any:
    import PIL.Image

    return PIL.Image.open(io.BytesIO(base64.b64decode(image["png"])), formats=["PNG"])


class Mlflow:
    # This tag is set on a run that has ended without its model.
    MODEL_ERROR_TAG = "convoy.model_error"
    OPEN_HINT = "check MLFLOW_TRACKING_URI, the login and the server's certificate"

    def __init__(self) -> None:
        # Turn off MLflow's own retries. `export` retries instead, after asking the server what has
        # already arrived.
        os.environ.setdefault("MLFLOW_HTTP_REQUEST_MAX_RETRIES", "0")
        import mlflow

        if not os.environ.get("MLFLOW_TRACKING_URI"):
            raise ValueError("MLFLOW_TRACKING_URI is not set; set it to your server's address, such as http://localhost:5000")
        self.entities, self.client = mlflow.entities, mlflow.MlflowClient()
        self.model_attempts = 0
        # The keys and steps of the run's images; None until the server has been asked.
        self.images: set[tuple[str, int]] | None = None

    def open(self, job: Job) -> int | None:
        """Finds or creates the run. Returns its last step, or None if the job has finished and is fully exported."""
        client, name = self.client, os.environ.get("MLFLOW_EXPERIMENT_NAME") or job["spec"]["name"]
        experiment = os.environ.get("MLFLOW_EXPERIMENT_ID")
        if not experiment:
            found = client.get_experiment_by_name(name)
            experiment = found.experiment_id if found else client.create_experiment(name)
        query = f"tags.`convoy.identity` = '{job['identity']}'"
        runs = client.search_runs([experiment], query)
        run = runs[0] if runs else client.create_run(experiment, job["submitted_ms"], {"convoy.identity": job["identity"]}, job["job"])
        self.run, self.timestamp = run.info.run_id, job["submitted_ms"]
        if not runs and len(client.search_runs([experiment], query)) > 1:
            client.delete_run(self.run)
            raise RetryError("`convoy track` on another host has just created an MLflow run for this job")
        self.images = None
        self.existing_keys = set(run.data.metrics)
        self.lacks_model = self.MODEL_ERROR_TAG in run.data.tags
        if run.info.status == "FINISHED" and not self.lacks_model:
            return None
        client.update_run(self.run, "RUNNING")
        values = {self.key(key): value if isinstance(value, str) else json.dumps(value) for key, value in parameters(job["spec"])}
        client.log_batch(self.run, params=[self.entities.Param(*item) for item in values.items() if item[0] not in run.data.params], synchronous=True)
        return max((point.step for point in client.get_metric_history(self.run, "epoch")), default=0)

    def log(self, rows: list[dict[str, Any]], tags: dict[str, str]) -> None:
        # The timestamp is fixed, so that the server drops a point that arrives twice, for example
        # from two hosts.
        metrics = [self.entities.Metric(key, value, self.timestamp, row["step"]) for row in rows for key, value in self.keyed_points(row)]
        self.client.log_batch(self.run, metrics, tags=[self.entities.RunTag(*tag) for tag in tags.items()], synchronous=True)

    def log_image(self, image: Image) -> None:
        if self.images is None:
            self.images = self.list_images()
        key = image_key(image["name"])
        if (key, image["step"]) not in self.images:
            self.client.log_image(self.run, decode(image), key=key, step=image["step"], timestamp=self.timestamp, synchronous=True)
            self.images.add((key, image["step"]))

    def list_images(self) -> set[tuple[str, int]]:
        """The (key, step) of the run's images. Uploads get random file names, so repeating one would add a duplicate."""
        # The separators, and the character that replaces a slash, depend on the version of MLflow.
        pattern = re.compile(r"images/(.+)[+%]step[+%](\d+)[+%]timestamp[+%].*\.png")
        matches = [pattern.fullmatch(file.path) for file in self.client.list_artifacts(self.run, "images")]
        return {(re.sub("[~#]", "/", match[1]), int(match[2])) for match in matches if match}

    def close(self, state: str, model: str | None) -> None:
        problem = self.upload_model(model) if model else None
        if problem:
            # Keep the error out of the tag: all users of the server can see tags, and the error may
            # quote the artifact store's credentials.
            self.client.set_tag(self.run, self.MODEL_ERROR_TAG, "the upload failed; the exporter's log says why", synchronous=True)
        elif model and self.lacks_model:
            self.client.delete_tag(self.run, self.MODEL_ERROR_TAG)
        self.client.set_terminated(self.run, {"finished": "FINISHED", "failed": "FAILED", "cancelled": "KILLED"}.get(state, "SCHEDULED"))
        if problem:
            raise ExportError(f"the job's metrics were sent to MLflow, but its model could not be uploaded: {problem}")

    def upload_model(self, model: str) -> str | None:
        """Returns None on success, or why the upload failed for good. Raises if another attempt may succeed."""
        self.model_attempts += 1
        try:
            self.client.log_artifact(self.run, model)
        except ImportError as error:
            return f"{error}. MLflow's artifact store needs this module; install it with `{sys.executable} -m pip install PACKAGE`"
        except Exception as error:
            if self.is_transient(error) and self.model_attempts < MAX_UPLOAD_ATTEMPTS:
                raise
            return describe(error)
        return None

    @staticmethod
    def key(name: str) -> str:
        return as_path(re.sub(r"[^\w./ -]", "_", name))

    def keyed_points(self, row: dict[str, Any]) -> Iterator[tuple[str, float]]:
        """Yields (key, value). MLflow's file store can't have both "test/iou" and "test/iou/car", so the latter becomes "test/iou.car"."""
        keys = {self.key(name) for name in row}
        for name, value in points(row).items():
            key = self.key(name)
            group, _, rest = key.partition("/")
            # A script may log different names in each step, so one row can't show whether its
            # "train/" names conflict. Assume that they do.
            may_conflict = group == "train" or any(str(folder) in keys for folder in Path(key).parents)
            if may_conflict and key not in self.existing_keys:
                key = f"{group}/{rest.replace('/', '.')}"
            yield key, value

    @staticmethod
    def is_transient(error: Exception) -> bool:
        import mlflow
        import requests

        if isinstance(error, mlflow.MlflowException):
            # Another job may have created the experiment at the same time.
            return error.get_http_status_code() in (408, 429, 500, 502, 503, 504) or error.error_code == "RESOURCE_ALREADY_EXISTS"
        return isinstance(error, requests.RequestException) and (error.response is None or error.response.status_code >= 500)


class Wandb:
    # This file marks the folder of an offline run that holds a complete, finished job.
    COMPLETE = "convoy-finished"
    OPEN_HINT = "check your W&B login and project. If you deleted this job's W&B run, add --new-run 2, because W&B can't reuse a run id"

    def __init__(self) -> None:
        import wandb

        self.wandb, self.settings = wandb, wandb.setup().settings
        self.is_offline = self.settings.mode in ("offline", "dryrun", "disabled")
        if not self.is_offline:
            wandb.login(verify=False)

    def open(self, job: Job) -> int | None:
        # An offline run can't be resumed, so it is written again, and then replaces the earlier one.
        is_written = self.is_offline and self.settings.mode != "disabled"
        self.earlier = list(Path(self.settings.wandb_dir).glob(f"offline-run-*-{job['identity']}*")) if is_written else []
        if any((folder / self.COMPLETE).exists() for folder in self.earlier):
            return None
        # Don't record this machine's details and load, since the job runs elsewhere.
        settings = self.wandb.Settings(x_disable_stats=True, x_disable_meta=True, x_disable_machine_info=True, console="off")
        self.run = self.wandb.init(
            id=job["identity"],
            name=job["job"],
            project=self.settings.project or job["spec"]["name"],
            config=dict(parameters(job["spec"])),
            resume=None if self.is_offline else "allow",
            settings=settings,
        )
        self.first_step = self.run.step
        # W&B's `step` is the next one to be logged, so the last one is before it.
        return self.first_step - 1

    def log(self, rows: list[dict[str, Any]], tags: dict[str, str]) -> None:
        for row in rows:
            self.run.log(points(row), step=row["step"], commit=True)
        self.run.summary.update(tags)

    def log_image(self, image: Image) -> None:
        if image["step"] >= self.first_step:
            media = self.wandb.Image(decode(image), caption=image["name"])
            # Logging the row of this step commits the image.
            self.run.log({f"images/{image_key(image['name'])}": media}, step=image["step"], commit=False)

    def close(self, state: str, model: str | None) -> None:
        folder = Path(self.run.dir).parent
        if model:
            self.run.log_artifact(model, name=f"model-{self.run.id}", type="model")
        self.run.finish(exit_code=int(state != "finished"))
        # Delete earlier offline copies, unless they are larger: the job's loss files may be gone,
        # so the new folder may lack some points.
        for earlier in self.earlier:
            if earlier.name != folder.name and history_bytes(earlier) <= history_bytes(folder):
                shutil.rmtree(earlier)
        if model and self.settings.mode != "disabled":
            (folder / self.COMPLETE).touch()

    def is_transient(self, error: Exception) -> bool:
        # Only `init` fails: afterwards the library queues and retries.
        return isinstance(error, self.wandb.errors.CommError) and not isinstance(error, self.wandb.errors.AuthenticationError)


class ImageSender:
    """Skips the images that a tracker rejects, so that they don't hold up the metrics."""

    def __init__(self, tracker: Mlflow | Wandb) -> None:
        self.tracker = tracker
        # The failures since the last image that arrived.
        self.failures = 0
        self.lacks_package = False

    def send(self, image: Image) -> None:
        if self.lacks_package:
            return
        try:
            self.tracker.log_image(image)
            self.failures = 0
        except ImportError as error:
            self.lacks_package = True
            print(f"warning: images are not exported: {error}; install Pillow and NumPy for {sys.executable}", file=sys.stderr)
        except Exception as error:
            self.failures += 1
            if self.tracker.is_transient(error) and self.failures < MAX_UPLOAD_ATTEMPTS:
                raise
            print(f"warning: image {image['name']!r} of step {image['step']} was not exported: {describe(error)}", file=sys.stderr)


def history_bytes(folder: Path) -> int:
    """The size of what an offline run of W&B has logged."""
    return sum(file.stat().st_size for file in folder.glob("*.wandb"))


def lock(name: str) -> socket.socket:
    """Takes a host-wide lock by binding an abstract Unix socket, which is released when the process ends."""
    holder = socket.socket(socket.AF_UNIX)
    try:
        holder.bind(f"\0convoy-track-{name}")
    except OSError as error:
        raise RetryError("another `convoy track` process on this host is already exporting this job") from error
    return holder


# Sends each message, and retries it after transient errors. After an error, `last_step` is reset so
# that the run is opened again, which tells what has already arrived. Stops if the parent process
# dies.
def export(tracker: Mlflow | Wandb, job: Job, messages: Iterator[dict[str, Any]]) -> None:
    parent = os.getppid()
    holder = None
    # The last step that the server has; None while the run must be opened.
    last_step = None
    has_opened = False
    failures = 0
    sent_tags: dict[str, str] = {}
    images = ImageSender(tracker)
    for message in messages:
        delay = 1
        rejections = 0
        # Retry this message until it is sent. The parent's id changes if `convoy track` dies.
        while os.getppid() == parent:
            try:
                holder = holder or lock(f"{type(tracker).__name__}-{job['identity']}")
                # `open` returns None if the job is already fully exported.
                if last_step is None and (last_step := tracker.open(job)) is None:
                    # Read the remaining messages, so that `convoy track` can finish writing.
                    sys.stdin.read()
                    return
                has_opened = True
                if "state" in message:
                    tracker.close(message["state"], message["model"])
                    return print(f"job {job['job']} was exported (state: {message['state']})", file=sys.stderr)
                if "image" in message:
                    images.send(message["image"])
                    break
                tags = {name: text for name, text in message["tags"].items() if sent_tags.get(name) != text}
                if (rows := [row for row in message["rows"] if row["step"] > last_step]) or tags:
                    tracker.log(rows, tags)
                sent_tags |= tags
                break
            except Exception as error:
                if not isinstance(error, RetryError):
                    if not tracker.is_transient(error):
                        raise
                    failures += 1
                if not has_opened and failures >= MAX_ATTEMPTS_BEFORE_SUCCESS:
                    raise ExportError(f"cannot open a run on the tracking server after {failures} tries: {describe(error)}; {tracker.OPEN_HINT}") from error
                # The run was open, so it was this message that failed.
                if last_step is not None:
                    rejections += 1
                if rejections >= MAX_REJECTIONS:
                    cure = "look for the cause in the server's log, then run `convoy track` again"
                    raise ExportError(f"the server has rejected the same request {rejections} times: {describe(error)}; {cure}") from error
                print(f"warning: trying again in {delay} s: {describe(error)}", file=sys.stderr)
                time.sleep(delay)
                last_step = None
                delay = min(2 * delay, MAX_RETRY_SECONDS)


def describe(error: Exception) -> str:
    """The error's message without secrets: no passwords or signatures in URLs, and no response body that may quote them."""
    message, _, _ = str(error).partition("Response text:")
    return re.sub(r"(?<=://)[^/\s]*@|\?\S+", "", message)


def main(name: str) -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    # Don't import from the working directory, where a `wandb` folder of runs could shadow the
    # package.
    sys.path[:] = [folder for folder in sys.path if folder]
    # A line is incomplete only if `convoy track` was killed.
    messages = (json.loads(line) for line in sys.stdin if line.endswith("\n"))
    try:
        tracker = Mlflow() if name == "mlflow" else Wandb()
        if job := next(messages, None):
            export(tracker, job, messages)
    except ExportError as error:
        sys.exit(str(error))
    except ImportError as error:
        sys.exit(f"{error}; run `{sys.executable} -m pip install {name}`, or set CONVOY_PYTHON to a Python that has the package")
    except Exception as error:  # noqa: BLE001 - a traceback could show a password.
        sys.exit(f"{type(error).__name__}: {describe(error)}")


if __name__ == "__main__":
    main(sys.argv[1])
