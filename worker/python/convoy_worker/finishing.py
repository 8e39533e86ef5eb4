"""Runs *the rest of a script* with a Trainer, for `convoy finish`.

The script starts again, in one process without a process group. Its first training call loads the
job's result into the real Trainer instead of training, and returns; each framework's `finishing`
does that. From then on, the only patch with an effect selects this process's device.
"""

import functools
import sys
import threading
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any

import torch

from convoy_worker.distributed.rank import Rank, World
from convoy_worker.frameworks.job_result import JobResult, warn
from convoy_worker.frameworks.lightning.options import devices_per_node, node_count
from convoy_worker.patches import takeover as patches
from convoy_worker.process import pins
from convoy_worker.process.errors import Code, ConvoyError, ScriptError
from convoy_worker.process.job_code import Job, calling_line
from convoy_worker.process.tracebacks import CONVOY_FILE_PREFIX
from convoy_worker.script.importing import create_module
from convoy_worker.script.seeding import Seeder
from convoy_worker.script.takeover import Interception, TrainerCall, reusing_unlogged_version

EXISTING_FILES_CURE = (
    "if the script skips training or stops when its output exists, move the files of the earlier "
    "run away"
)


class Finisher(Interception):
    def __init__(self, path: Path, result: JobResult) -> None:
        super().__init__(result.device.type != "cpu", functools.partial(calling_line, path))
        self.result = result

    def patch(self, module: str) -> None:
        self.patch_training(module)
        self.patch_hardware(module)
        self.apply(patches.LIGHTNING_LOG_VERSION, reusing_unlogged_version, module)
        self.apply(patches.LIGHTNING_RATE_FINDER, self.tuning, module)

    def train(self, call: TrainerCall, original: Callable[..., Any]) -> Any:
        if self.is_stopped:
            self.stop()
        if call is not self.call:
            return self.train_again(call, original)
        try:
            return finish_training(call, original, self.result)
        except Exception as error:
            if self.result.is_loaded:
                raise
            # The script must not catch this, and go on to test or save an untrained model.
            self.stop(error)

    def train_again(self, call: TrainerCall, original: Callable[..., Any]) -> Any:
        devices = devices_per_node(call) * node_count(call) if call.is_lightning else 1
        if devices > 1:
            self.stop(smaller_batch_error(call, devices))
        warn(
            f"{call.line} trains again, in this one process and without Convoy's recovery. "
            f"The job {self.result.job} was only the script's first training call"
        )
        output = original(call.trainer, **call.arguments)
        model = call.trainer.lightning_module if call.is_lightning else call.trainer.model
        self.result.save_returned_weights(model)
        return output


def smaller_batch_error(call: TrainerCall, devices: int) -> ScriptError:
    return ScriptError(
        f"{call.line} trains again with {devices} devices, but only a script's first training call "
        "can have several",
        cause=f"on one device, each step would have 1/{devices} of the samples",
        hint=f"give that Trainer devices=1, and multiply its accumulate_grad_batches by {devices}",
        code=Code.CHANGED_TRAINING,
    )


def finish_training(call: TrainerCall, original: Callable[..., Any], result: JobResult) -> Any:
    # Each of these modules imports its library.
    if call.is_lightning:
        from convoy_worker.frameworks.lightning.finishing import finish_fit

        return finish_fit(call, original, result)
    from convoy_worker.frameworks.hugging_face.finishing import finish_train

    return finish_train(call, original, result)


def run(spec: dict[str, Any], result: dict[str, Any], on_gpu: bool) -> int:
    """Returns the script's exit code. Raises an error if it never reaches its training call."""
    python = spec["python"]
    path = Path(python["script"]).absolute()
    device = torch.device("cuda:0" if on_gpu else "cpu")
    prepare_process(path, device)
    module, loader = create_module(path, [str(path), *python.get("arguments", [])], is_main=True)
    # As under `python train.py`, a process that the script spawns then imports it by its path.
    module.__spec__ = None
    finisher = Finisher(path, JobResult(spec, result, device))
    # This is the seed of a worker's import, so that random splits are the same as there.
    Seeder(spec["training"]["seed"]).seed("import")
    code = 0
    finisher.result.training_files.watch()
    try:
        finisher.run(lambda: loader.exec_module(module))
    except SystemExit as request:
        code = exit_code_of(request)
    except ConvoyError:
        raise
    except Exception as error:  # noqa: BLE001 - Python would print it too
        print_traceback(error)
        code = 1
    finally:
        finisher.result.restore_files()
    # Python waits for the script's threads, such as an upload, but a worker's exit does not.
    threading._shutdown()  # type: ignore[attr-defined]
    if finisher.call is None:
        raise ScriptError(
            f"{path.name} {'failed' if code else 'ended'} before the call of train() or fit() that "
            f"would load the result of {result['job']}",
            hint=EXISTING_FILES_CURE,
            code=Code.SCRIPT_EXCEPTION if code else Code.SCRIPT_CONTRACT,
        )
    return code


def prepare_process(path: Path, device: torch.device) -> None:
    if pins.COPY:
        # The script runs in its original folder, where reads are redirected to the pinned copy. A
        # module that has been deleted there is found only in the copy.
        Job.folder = Path.cwd() if path.is_relative_to(Path.cwd()) else path.parent
        sys.path.append(pins.COPY)
    if device.type != "cpu":
        torch.cuda.init()
    # The state of a rank is loaded through these, which start no process group.
    Rank.world = World(1, device, False, path, lambda _code, *text: warn(*text))
    Rank.current = Rank(0, [])


def exit_code_of(request: SystemExit) -> int:
    """Does what Python does with the argument of `sys.exit`."""
    if request.code is None or isinstance(request.code, int):
        return request.code or 0
    print(request.code, file=sys.stderr)
    return 1


def print_traceback(error: Exception) -> None:
    """Leaves out the frames that lead to the script."""
    frames = error.__traceback__
    while frames and frames.tb_frame.f_code.co_filename.startswith((CONVOY_FILE_PREFIX, "<frozen")):
        frames = frames.tb_next
    traceback.print_exception(type(error), error, frames or error.__traceback__)
