"""Runs the exporter against libraries whose calls fail. The argument is the exporter's file."""

import posixpath
import sys
import time
import uuid
from types import SimpleNamespace
from unittest import mock

from convoy_tracking import export as exporter

JOB = {"job": "tiny-1", "submitted_ms": 0, "spec": {"name": "tiny"}}
END = {"state": "finished", "model": "model.safetensors"}


class ServerError(Exception):
    """Both libraries have one error for outages and for answers that they don't understand."""

    error_code = "INTERNAL_ERROR"

    def get_http_status_code(self):
        return 500


def failure(tracker, messages):
    """The message with which the exporter gives up, or None."""
    # The identity names a lock of the whole host.
    job = JOB | {"identity": uuid.uuid4().hex}
    try:
        exporter.export(tracker, job, iter(messages))
    except exporter.ExportError as error:
        return str(error)
    return None


def mlflow_client():
    """A server with one run, whose tags and status follow the calls."""
    run = SimpleNamespace(
        info=SimpleNamespace(run_id="1", status="RUNNING"),
        data=SimpleNamespace(tags={}, params={}, metrics={}),
    )
    client = mock.Mock()
    client.search_runs.return_value = [run]
    client.get_metric_history.return_value = []
    client.set_tag.side_effect = lambda _, name, text, **__: run.data.tags.update({name: text})
    client.delete_tag.side_effect = lambda _, name: run.data.tags.pop(name)
    client.set_terminated.side_effect = lambda _, status: setattr(run.info, "status", status)
    client.update_run.side_effect = client.set_terminated.side_effect
    sys.modules["mlflow"] = mock.Mock(MlflowException=ServerError, MlflowClient=lambda: client)
    sys.modules["requests"] = SimpleNamespace(RequestException=ConnectionError)
    return client, run


def run_ends_without_its_model_and_gets_it_later(error, expected):
    client, run = mlflow_client()
    client.log_artifact.side_effect = error
    message = failure(exporter.Mlflow(), [END])
    assert expected in message and "secret" not in message
    assert run.info.status == "FINISHED"
    assert "convoy.model_error" in run.data.tags
    client.log_artifact = mock.Mock()
    assert failure(exporter.Mlflow(), [END]) is None
    client.log_artifact.assert_called_once()
    assert (run.info.status, run.data.tags) == ("FINISHED", {})


def server_that_never_works_is_given_up():
    client, _ = mlflow_client()
    client.search_runs.side_effect = ServerError("<html>Log in</html>")
    assert "MLFLOW_TRACKING_URI" in failure(exporter.Mlflow(), [END])
    wandb = sys.modules["wandb"] = mock.Mock()
    wandb.errors = SimpleNamespace(CommError=ServerError, AuthenticationError=PermissionError)
    wandb.setup().settings.mode = "online"
    wandb.init.side_effect = ServerError("the run was deleted")
    assert "--new-run" in failure(exporter.Wandb(), [END])


def server_that_has_worked_is_waited_for():
    client, run = mlflow_client()
    outage = [ServerError()] * (3 * exporter.MAX_ATTEMPTS_BEFORE_SUCCESS)
    client.search_runs.side_effect = [[run], *outage, [run]]
    client.log_artifact.side_effect = [ServerError(), None]
    assert failure(exporter.Mlflow(), [END]) is None
    assert (run.info.status, run.data.tags) == ("FINISHED", {})


def image_is_sent_once_after_an_outage_and_a_restart():
    client, _ = mlflow_client()
    sys.modules["PIL"] = sys.modules["PIL.Image"] = mock.Mock()
    files = client.list_artifacts.return_value = []

    def store_and_lose_the_response(*_, key, step, **__):
        files.append(
            SimpleNamespace(path=f"images/{key.replace('/', '~')}+step+{step}+timestamp+0+id.png")
        )
        raise ServerError

    client.log_image.side_effect = store_and_lose_the_response
    messages = [{"image": {"step": 5, "name": name, "png": ""}} for name in ["a/b", "<a>", "[a]"]]
    for _ in range(2):
        assert failure(exporter.Mlflow(), messages) is None
    assert len(files) == 3


def images_that_never_arrive_do_not_hold_up_the_curves():
    client, _ = mlflow_client()
    client.list_artifacts.side_effect = ServerError()
    rows = {"rows": [{"step": 5, "epoch": 1}], "tags": {}}
    assert (
        failure(exporter.Mlflow(), [{"image": {"step": 5, "name": "a", "png": ""}}, rows]) is None
    )
    client.log_batch.assert_called_with("1", [mock.ANY], tags=[], synchronous=True)


def every_name_becomes_a_path_that_mlflow_accepts():
    for name in ["train/a//b", "train/../x", "train/a/", "train/.", "..x", "/a", "."]:
        key = exporter.Mlflow.key(name)
        assert key == posixpath.normpath(key) and not key.startswith(("..", "/")) and key != ".", (
            key
        )
    assert exporter.Mlflow.key("test/top.5 a") == "test/top.5 a"


def metric_does_not_become_the_folder_of_another():
    client, _ = mlflow_client()
    row = {
        "step": 5,
        "epoch": 1,
        "test/iou": 0.5,
        "test/iou/car": 0.25,
        "test/ap/car": 0.75,
        "train/loss/box": 1,
    }
    tracker = exporter.Mlflow()
    tracker.entities.Metric = lambda key, *_: key
    assert failure(tracker, [{"rows": [row], "tags": {}}]) is None
    assert client.log_batch.call_args.args[1] == [
        "test/iou",
        "test/iou.car",
        "test/ap/car",
        "train/loss.box",
        "epoch",
    ]


def metric_keeps_the_name_that_its_run_has():
    client, run = mlflow_client()
    run.data.metrics["test/iou/car"] = 0.125
    row = {"step": 5, "epoch": 1, "test/iou": 0.5, "test/iou/car": 0.25}
    tracker = exporter.Mlflow()
    tracker.entities.Metric = lambda key, *_: key
    assert failure(tracker, [{"rows": [row], "tags": {}}]) is None
    assert "test/iou/car" in client.log_batch.call_args.args[1]


def points_that_a_working_server_always_rejects_end_the_export():
    client, _ = mlflow_client()

    def reject_metrics(_run, metrics=(), **_):
        if metrics:
            raise ServerError("Not a directory")

    client.log_batch.side_effect = reject_metrics
    rows = {"rows": [{"step": 5, "epoch": 1}], "tags": {}}
    assert "Not a directory" in failure(exporter.Mlflow(), [rows])


time.sleep = mock.Mock(side_effect=[None] * 1000)
missing_module = ModuleNotFoundError("No module named 'boto3'")
run_ends_without_its_model_and_gets_it_later(missing_module, "boto3")
run_ends_without_its_model_and_gets_it_later(ServerError("413. Response text: secret"), "413")
server_that_never_works_is_given_up()
server_that_has_worked_is_waited_for()
image_is_sent_once_after_an_outage_and_a_restart()
images_that_never_arrive_do_not_hold_up_the_curves()
every_name_becomes_a_path_that_mlflow_accepts()
points_that_a_working_server_always_rejects_end_the_export()
metric_does_not_become_the_folder_of_another()
metric_keeps_the_name_that_its_run_has()
