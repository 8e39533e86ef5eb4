"""Writes a job as a run of Weights & Biases."""

import shutil
from pathlib import Path
from typing import Any

from convoy_tracking.messages import Image, Job, decode, image_key, parameters, points


class Wandb:
    # This file marks the folder of an offline run that holds a complete, finished job.
    COMPLETE = "convoy-finished"
    OPEN_HINT = (
        "check your W&B login and project. If you deleted this job's W&B run, add --new-run 2, "
        "because W&B can't reuse a run id"
    )

    def __init__(self) -> None:
        import wandb

        self.wandb, self.settings = wandb, wandb.setup().settings
        self.is_offline = self.settings.mode in ("offline", "dryrun", "disabled")
        if not self.is_offline:
            wandb.login(verify=False)

    def open(self, job: Job) -> int | None:
        # An offline run can't be resumed, so it is written again, and then replaces the earlier
        # one.
        is_written = self.is_offline and self.settings.mode != "disabled"
        self.earlier = (
            list(Path(self.settings.wandb_dir).glob(f"offline-run-*-{job['identity']}*"))
            if is_written
            else []
        )
        if any((folder / self.COMPLETE).exists() for folder in self.earlier):
            return None
        # Don't record this machine's details and load, since the job runs elsewhere.
        settings = self.wandb.Settings(
            x_disable_stats=True, x_disable_meta=True, x_disable_machine_info=True, console="off"
        )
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
            self.run.log(
                {f"images/{image_key(image['name'])}": media}, step=image["step"], commit=False
            )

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
        return isinstance(error, self.wandb.errors.CommError) and not isinstance(
            error, self.wandb.errors.AuthenticationError
        )


def history_bytes(folder: Path) -> int:
    """The size of what an offline run of W&B has logged."""
    return sum(file.stat().st_size for file in folder.glob("*.wandb"))
