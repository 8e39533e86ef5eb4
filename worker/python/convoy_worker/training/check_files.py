"""The part of a `Runner` that tells `script.hook_files` and `hook_copies` which files and
computations to cover.
"""

import contextlib
import sys
import tempfile
from pathlib import Path
from typing import Any

import convoy_native

from convoy_worker.process import pins
from convoy_worker.script import hook_files
from convoy_worker.script.script import Script
from convoy_worker.training import reports
from convoy_worker.training.hook_copies import HookCopies


class CheckFiles:
    script: Script
    # Set during an evaluation before the first step, which only checks the script. Its batches and
    # its summary share this scratch folder.
    evaluation_scratch: "tempfile.TemporaryDirectory[str] | None" = None
    # Set only in a job's worker that runs a Trainer.
    hook_copies: HookCopies | None = None

    def note_command(self, spec: dict[str, Any]) -> None:
        """Call this before the script gets its own `sys.argv`."""
        self.command = "".join(sys.argv[2:3])
        self.tensorboard_root: str | None = spec.get("logging", {}).get("tensorboard")

    def cover_hook_files(self) -> None:
        """Call this once the script has its data, so that its downloads stay."""
        call = self.script.trainer_call
        if not call:
            return
        # What the start hooks may write depends on how far the job is, so a standby can't run them.
        convoy_native.wait_until_worker()
        trainer = call.trainer
        output = trainer.default_root_dir if call.is_lightning else trainer.args.output_dir
        folders = [Path(output)] if output else []
        if call.is_lightning:
            folders += self.logger_folders(trainer.loggers)
        targets = self.copy_targets([folder.absolute() for folder in folders])
        roots = list(targets)
        if self.command not in ("check", "replay"):
            hook_files.cover([*roots, reports.OUTPUT_FOLDER])
            # Only a worker with pinned code has the library that logs writes.
            if pins.COPY:
                self.hook_copies = HookCopies(targets, self.own_folders(), self.script.warn)
            return
        # These commands have a temporary output folder, which both processes of a trial share.
        hook_files.cover(roots)
        hook_files.discard_until_exit(reports.OUTPUT_FOLDER.absolute() / ".scratch")

    def copy_targets(self, trainer_folders: list[Path]) -> dict[Path, Path]:
        """The folders in which hooks write, with the names of their copies. `trainer_folders` are
        absolute, and keep their whole path unless they are in the project.
        """
        # The pinned copy comes first, since it may be inside the original.
        names = {Path(folder): Path() for folder in (pins.COPY, pins.ORIGINAL) if folder}
        if self.script.hydra_folder:
            # Each worker has its own, and they must not replace each other's files.
            names[self.script.hydra_folder] = Path(self.script.hydra_folder.name)
        names.setdefault(Path.cwd(), Path())
        for folder in trainer_folders:
            names.setdefault(folder, folder.resolve().relative_to(folder.anchor))
        return names

    def own_folders(self) -> list[Path]:
        output = reports.OUTPUT_FOLDER
        if self.tensorboard_root is None:
            return [output]
        return [output, Path(self.tensorboard_root, output.name)]

    def logger_folders(self, loggers: list[Any]) -> list[Path]:
        names = [logger.save_dir for logger in loggers]
        # These are stand-ins. A real logger might start a run to name its `log_dir`.
        names += [logger.log_dir for logger in loggers]
        # A stand-in names the output folder if its own does not exist.
        return [Path(name) for name in names if name and Path(name) != reports.OUTPUT_FOLDER]

    def choose_evaluation_files(self, steps: int) -> None:
        if self.evaluation_scratch:
            self.evaluation_scratch.cleanup()
        is_check = steps == 0 and self.script.runs_trainer_loop
        self.evaluation_scratch = tempfile.TemporaryDirectory() if is_check else None

    def evaluation_files(self) -> contextlib.AbstractContextManager[None]:
        if self.evaluation_scratch:
            return hook_files.discarding(Path(self.evaluation_scratch.name))
        return contextlib.nullcontext()
