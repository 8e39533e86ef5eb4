"""Prints each run of the MLflow server, or of the offline W&B folder, as a line of JSON."""

import collections
import json
import pathlib
import struct
import sys


def mlflow_runs():
    import mlflow

    client = mlflow.MlflowClient()
    for run in client.search_runs(
        [experiment.experiment_id for experiment in client.search_experiments()]
    ):
        run_id = run.info.run_id
        # The server returns points by step, whenever they arrived.
        points = {
            name: sorted(
                [point.step, point.value] for point in client.get_metric_history(run_id, name)
            )
            for name in run.data.metrics
        }
        artifacts = [artifact.path for artifact in client.list_artifacts(run_id)]
        yield {
            "points": points,
            "parameters": run.data.params,
            "tags": run.data.tags,
            "artifacts": artifacts,
            "is_finished": run.info.status == "FINISHED",
        }


def wandb_records(path):
    """The file is a LevelDB log with a header of 7 bytes."""
    from wandb.proto.wandb_internal_pb2 import Record

    data, offset, parts, block = path.read_bytes(), 7, b"", 32768
    while offset + 7 <= len(data):
        if block - offset % block < 7:
            offset += block - offset % block
            continue
        _, length, kind = struct.unpack_from("<IHB", data, offset)
        parts += data[offset + 7 : offset + 7 + length]
        offset += 7 + length
        if kind in (1, 4) and offset <= len(data):
            yield Record.FromString(parts)
            parts = b""


def wandb_runs():
    def values(items):
        return {
            item.key or ".".join(item.nested_key): json.loads(item.value_json) for item in items
        }

    for path in pathlib.Path("wandb").glob("offline-run-*/*.wandb"):
        run = {
            "points": collections.defaultdict(list),
            "parameters": {},
            "tags": {},
            "artifacts": [],
            "is_finished": False,
        }
        for record in wandb_records(path):
            row = values(record.history.item)
            for name in (name for name in row if not name.startswith("_")):
                run["points"][name].append(
                    [row.get("_step", record.history.step.num), float(row[name])]
                )
            run["parameters"] |= values(record.run.config.update)
            run["tags"] |= values(record.summary.update)
            run["artifacts"] += [entry.path for entry in record.artifact.manifest.contents]
            run["is_finished"] |= record.HasField("exit") and record.exit.exit_code == 0
        yield run


for found in mlflow_runs() if sys.argv[1] == "mlflow" else wandb_runs():
    print(json.dumps(found))
