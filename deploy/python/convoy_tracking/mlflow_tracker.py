"""Writes a job as a run of MLflow."""

import json
import os
import re
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from convoy_tracking.errors import MAX_UPLOAD_ATTEMPTS, ExportError, RetryError, describe
from convoy_tracking.messages import Image, Job, as_path, decode, image_key, parameters, points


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
            raise ValueError(
                "MLFLOW_TRACKING_URI is not set; set it to your server's address, such as "
                "http://localhost:5000"
            )
        self.entities, self.client = mlflow.entities, mlflow.MlflowClient()
        self.model_attempts = 0
        # The keys and steps of the run's images; None until the server has been asked.
        self.images: set[tuple[str, int]] | None = None

    def open(self, job: Job) -> int | None:
        """Finds or creates the run. Returns its last step, or None if the job has finished and is
        fully exported.
        """
        client, name = self.client, os.environ.get("MLFLOW_EXPERIMENT_NAME") or job["spec"]["name"]
        experiment = os.environ.get("MLFLOW_EXPERIMENT_ID")
        if not experiment:
            found = client.get_experiment_by_name(name)
            experiment = found.experiment_id if found else client.create_experiment(name)
        query = f"tags.`convoy.identity` = '{job['identity']}'"
        runs = client.search_runs([experiment], query)
        run = (
            runs[0]
            if runs
            else client.create_run(
                experiment, job["submitted_ms"], {"convoy.identity": job["identity"]}, job["job"]
            )
        )
        self.run, self.timestamp = run.info.run_id, job["submitted_ms"]
        if not runs and len(client.search_runs([experiment], query)) > 1:
            client.delete_run(self.run)
            raise RetryError(
                "`convoy track` on another host has just created an MLflow run for this job"
            )
        self.images = None
        self.existing_keys = set(run.data.metrics)
        self.lacks_model = self.MODEL_ERROR_TAG in run.data.tags
        if run.info.status == "FINISHED" and not self.lacks_model:
            return None
        client.update_run(self.run, "RUNNING")
        values = {
            self.key(key): value if isinstance(value, str) else json.dumps(value)
            for key, value in parameters(job["spec"])
        }
        client.log_batch(
            self.run,
            params=[
                self.entities.Param(*item)
                for item in values.items()
                if item[0] not in run.data.params
            ],
            synchronous=True,
        )
        return max(
            (point.step for point in client.get_metric_history(self.run, "epoch")), default=0
        )

    def log(self, rows: list[dict[str, Any]], tags: dict[str, str]) -> None:
        # The timestamp is fixed, so that the server drops a point that arrives twice, for example
        # from two hosts.
        metrics = [
            self.entities.Metric(key, value, self.timestamp, row["step"])
            for row in rows
            for key, value in self.keyed_points(row)
        ]
        self.client.log_batch(
            self.run,
            metrics,
            tags=[self.entities.RunTag(*tag) for tag in tags.items()],
            synchronous=True,
        )

    def log_image(self, image: Image) -> None:
        if self.images is None:
            self.images = self.list_images()
        key = image_key(image["name"])
        if (key, image["step"]) not in self.images:
            self.client.log_image(
                self.run,
                decode(image),
                key=key,
                step=image["step"],
                timestamp=self.timestamp,
                synchronous=True,
            )
            self.images.add((key, image["step"]))

    def list_images(self) -> set[tuple[str, int]]:
        """The (key, step) of the run's images. Uploads get random file names, so repeating one
        would add a duplicate.
        """
        # The separators, and the character that replaces a slash, depend on the version of MLflow.
        pattern = re.compile(r"images/(.+)[+%]step[+%](\d+)[+%]timestamp[+%].*\.png")
        matches = [
            pattern.fullmatch(file.path) for file in self.client.list_artifacts(self.run, "images")
        ]
        return {(re.sub("[~#]", "/", match[1]), int(match[2])) for match in matches if match}

    def close(self, state: str, model: str | None) -> None:
        problem = self.upload_model(model) if model else None
        if problem:
            # Keep the error out of the tag: all users of the server can see tags, and the error may
            # quote the artifact store's credentials.
            self.client.set_tag(
                self.run,
                self.MODEL_ERROR_TAG,
                "the upload failed; the exporter's log says why",
                synchronous=True,
            )
        elif model and self.lacks_model:
            self.client.delete_tag(self.run, self.MODEL_ERROR_TAG)
        self.client.set_terminated(
            self.run,
            {"finished": "FINISHED", "failed": "FAILED", "cancelled": "KILLED"}.get(
                state, "SCHEDULED"
            ),
        )
        if problem:
            raise ExportError(
                "the job's metrics were sent to MLflow, but its model could not be uploaded: "
                f"{problem}"
            )

    def upload_model(self, model: str) -> str | None:
        """Returns None on success, or why the upload failed for good. Raises if another attempt may
        succeed.
        """
        self.model_attempts += 1
        try:
            self.client.log_artifact(self.run, model)
        except ImportError as error:
            return (
                f"{error}. MLflow's artifact store needs this module; install it with "
                f"`{sys.executable} -m pip install PACKAGE`"
            )
        except Exception as error:
            if self.is_transient(error) and self.model_attempts < MAX_UPLOAD_ATTEMPTS:
                raise
            return describe(error)
        return None

    @staticmethod
    def key(name: str) -> str:
        return as_path(re.sub(r"[^\w./ -]", "_", name))

    def keyed_points(self, row: dict[str, Any]) -> Iterator[tuple[str, float]]:
        """Yields (key, value). MLflow's file store can't have both "test/iou" and "test/iou/car",
        so the latter becomes "test/iou.car".
        """
        keys = {self.key(name) for name in row}
        for name, value in points(row).items():
            key = self.key(name)
            group, _, rest = key.partition("/")
            # A script may log different names in each step, so one row can't show whether its
            # "train/" names conflict. Assume that they do.
            may_conflict = group == "train" or any(
                str(folder) in keys for folder in Path(key).parents
            )
            if may_conflict and key not in self.existing_keys:
                key = f"{group}/{rest.replace('/', '.')}"
            yield key, value

    @staticmethod
    def is_transient(error: Exception) -> bool:
        import mlflow
        import requests

        if isinstance(error, mlflow.MlflowException):
            # Another job may have created the experiment at the same time.
            return (
                error.get_http_status_code() in (408, 429, 500, 502, 503, 504)
                or error.error_code == "RESOURCE_ALREADY_EXISTS"
            )
        return isinstance(error, requests.RequestException) and (
            error.response is None or error.response.status_code >= 500
        )
