"""A Trainer script's own calls of W&B and MLflow start no run in a worker, and reach the job."""

import importlib.util
from pathlib import Path

import pytest
from convoy_worker.training import reports
from support.groups import Group

NEEDS_WANDB = pytest.mark.skipif(not importlib.util.find_spec("wandb"), reason="needs wandb")
NEEDS_MLFLOW = pytest.mark.skipif(not importlib.util.find_spec("mlflow"), reason="needs mlflow")
WANDB_CALLS = """
import wandb
def note(*_, **__):
    wandb.log({"direct": 3.0, "sample": wandb.Image(torch.ones(4, 4, 3).byte().numpy())})
    wandb.run.log({"of_run": torch.tensor(2.0)}, commit=False)
    wandb.summary["best"] = 1
"""
MLFLOW_CALLS = """
import mlflow
def note(*_, **__):
    mlflow.log_metric("direct", 3.0, step=1)
    mlflow.log_metrics({"of_run": 2.0})
    mlflow.log_image(torch.ones(4, 4, 3).numpy(), "sample.png")
    mlflow.MlflowClient().log_param(mlflow.active_run().info.run_id, "a", 1)
"""
HOOK = "OPTIONS['callbacks'] += [callbacks.LambdaCallback(on_train_batch_end=note)]"
WANDB_LOGGER = """
OPTIONS["logger"] = pl.pytorch.loggers.WandbLogger(config={"rate": 0.5}, offline=True)
"""
# How each script gets its run, and calls main().
LIGHTNING_RUNS = [
    pytest.param(WANDB_CALLS + WANDB_LOGGER + "{HOOK}\nmain()", marks=NEEDS_WANDB, id="logger"),
    pytest.param(
        WANDB_CALLS + WANDB_LOGGER + 'assert OPTIONS["logger"].experiment.config.rate == 0.5\n'
        "{HOOK}\ntry:\n    main()\nfinally:\n    wandb.finish()",
        marks=NEEDS_WANDB,
        id="finally",
    ),
    pytest.param(
        WANDB_CALLS + '{HOOK}\nwith wandb.init(mode="offline"):\n    main()',
        marks=NEEDS_WANDB,
        id="init",
    ),
    pytest.param(
        MLFLOW_CALLS + '{HOOK}\nmlflow.set_experiment("a")\nmlflow.autolog()\n'
        'with mlflow.start_run():\n    mlflow.log_params({"a": 1})\n    main()',
        marks=NEEDS_MLFLOW,
        id="mlflow",
    ),
]


@pytest.fixture(autouse=True)
def local_trackers(project, monkeypatch):
    """A real run would appear in the folder `runs`."""
    monkeypatch.setattr(reports, "OUTPUT_FOLDER", Path("data/files"))
    Path("runs").mkdir()
    monkeypatch.setenv("WANDB_DIR", "runs")
    monkeypatch.setenv("WANDB_MODE", "offline")
    monkeypatch.setenv("WANDB_ERROR_REPORTING", "false")
    monkeypatch.setenv("MLFLOW_TRACKING_URI", "runs")
    monkeypatch.setenv("MLFLOW_ALLOW_FILE_STORE", "true")
    monkeypatch.setenv("MLFLOW_DISABLE_TELEMETRY", "true")


def assert_only_the_job_has_the_logs(project):
    project.set(python={"main": True, "form": "step"})
    assert {"direct", "of_run"} <= set(Group(project).train(1).logged_values())
    assert Path("data/files/images/step-00000001/sample.png").exists()
    assert not [*Path().rglob("*.wandb"), *Path("runs").glob("*/*/meta.yaml")]


@pytest.mark.parametrize("code", LIGHTNING_RUNS)
def test_long_lightning_callback_logs_to_the_job(project, lightning, code):
    project.write("lightning_trainer.py", code.replace("{HOOK}", HOOK))
    project.set(training={"epochs": 3, "global_batch": 4, "data_shards": 2})
    assert_only_the_job_has_the_logs(project)


@NEEDS_WANDB
def test_long_hugging_face_callback_logs_to_the_job(project, transformers):
    code = """
class Note(transformers.TrainerCallback):
    on_step_end = note
def customize(options):
    options["callbacks"] = [Note()]
"""
    project.write("hugging_face_callbacks.py").insert_before("def main():", WANDB_CALLS + code)
    project.set(python={"arguments": ['{"report_to": "wandb"}']})
    project.set(training={"epochs": 3, "global_batch": 8, "data_shards": 2})
    assert_only_the_job_has_the_logs(project)


@pytest.mark.parametrize(
    ("start", "upload"),
    [
        ("", "trainer.logger.experiment.log_artifact('train.py')"),
        pytest.param("import wandb; wandb.init()", "wandb.save('train.py')", marks=NEEDS_WANDB),
        pytest.param(
            "import wandb; wandb.init(); table = wandb.Table(['a'], [[1]])",
            "wandb.log({'table': table})",
            marks=NEEDS_WANDB,
        ),
        pytest.param("import mlflow", "mlflow.log_artifact('train.py')", marks=NEEDS_MLFLOW),
        ("", "trainer.logger.experiment.add_histogram('weights', torch.ones(2))"),
    ],
)
def test_long_upload_is_refused_only_during_a_step(project, lightning, start, upload):
    code = f"""{start}
def note(trainer, *_):
    {upload}
OPTIONS["logger"] = pl.pytorch.loggers.CSVLogger("data/logs")
OPTIONS["callbacks"] += [callbacks.LambdaCallback(on_train_start=note, on_train_batch_end=note)]
main()"""
    project.write("lightning_trainer.py", code)
    project.set(python={"main": True, "form": "step"})
    group = Group(project.set(training={"epochs": 3, "global_batch": 4, "data_shards": 2}))
    assert "tracker_uploads" not in group.refusal()
    assert "tracker_uploads" in group.train(1).refusal()
