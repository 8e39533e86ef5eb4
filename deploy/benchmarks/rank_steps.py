"""Compares a step of the examples `gan.py` and `simclr.py` under Convoy and under torchrun.

    python3 rank_steps.py gan --workers 2 --shards 2 --rounds 5

Needs `convoy` on the PATH, and torchvision.
"""

import argparse
import itertools
import os
import shutil
import statistics
import subprocess
import sys
import tempfile
from pathlib import Path

EXAMPLES = Path(__file__).parent.parent / "examples" / "python"
UNTIMED_STEPS = 3
# This code is appended to the example, so that rank 0 records when each of its steps begins.
TIMER = """
import time
untimed_step = step
def step(state, batch, progress):
    if torch.distributed.get_rank() == 0:
        with open({times!r}, "a") as file:
            print(time.monotonic(), file=file)
    return untimed_step(state, batch, progress)
"""


def convoy_command(arguments: argparse.Namespace, steps: int) -> list[str]:
    settings: dict[str, object] = {
        "training.steps": steps,
        "training.evaluate_every_steps": steps,
        "training.data_shards": arguments.shards,
        "training.global_batch": arguments.shards * arguments.batch_size,
        "training.threads_per_worker": 1,
    }
    if arguments.example == "simclr":
        settings["python.parameters.sync_batch_norm"] = str(arguments.sync_batch_norm).lower()
    flags = [f"--set={key}={value}" for key, value in settings.items()]
    return [
        "convoy",
        "run",
        f"{arguments.example}.toml",
        "--workers",
        str(arguments.workers),
        *flags,
    ]


def torchrun_command(arguments: argparse.Namespace, steps: int) -> list[str]:
    launcher = [
        sys.executable,
        "-m",
        "torch.distributed.run",
        "--standalone",
        "--local-addr=127.0.0.1",
        f"--nproc-per-node={arguments.workers}",
    ]
    return [
        *launcher,
        "torchrun_twin.py",
        arguments.example,
        f"--batch-size={arguments.batch_size}",
        f"--steps={steps}",
    ]


def step_seconds(command: list[str], example: str, steps: int) -> float:
    """Runs the command, and returns the median time of its last `steps` steps."""
    with tempfile.TemporaryDirectory() as folder:
        project = shutil.copytree(EXAMPLES, Path(folder, "project"))
        times = Path(folder, "times")
        with (project / f"{example}.py").open("a") as script:
            script.write(TIMER.format(times=str(times)))
        environment = os.environ | {"OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo"}
        run = subprocess.run(
            command, cwd=project, env=environment, capture_output=True, text=True, check=False
        )
        if run.returncode:
            sys.exit(f"{' '.join(command)} failed:\n{run.stdout}{run.stderr}")
        starts = [float(line) for line in times.read_text().split()]
    return statistics.median(
        [later - earlier for earlier, later in itertools.pairwise(starts)][-steps:]
    )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("example", choices=["gan", "simclr"])
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--shards", type=int, default=2)
    parser.add_argument("--batch-size", type=int, default=32, help="samples per data shard")
    parser.add_argument("--steps", type=int, default=9)
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument(
        "--sync-batch-norm",
        action="store_true",
        help="only for Convoy; torch's SyncBatchNorm needs GPUs",
    )
    arguments = parser.parse_args()
    steps = UNTIMED_STEPS + arguments.steps
    commands = {
        "Convoy": convoy_command(arguments, steps),
        "DDP": torchrun_command(arguments, steps),
    }
    ratios = []
    for number in range(arguments.rounds):
        order = sorted(commands, reverse=number % 2 == 1)
        seconds = {
            name: step_seconds(commands[name], arguments.example, arguments.steps) for name in order
        }
        # Scale DDP's time to the same number of samples: its step has one batch per worker, and
        # Convoy's has one per data shard.
        seconds["DDP"] *= arguments.shards / arguments.workers
        ratios.append(seconds["Convoy"] / seconds["DDP"])
        print(
            f"round {number + 1}: Convoy {1000 * seconds['Convoy']:.0f} ms, DDP "
            f"{1000 * seconds['DDP']:.0f} ms",
            flush=True,
        )
    print(f"Convoy / DDP: {statistics.median(ratios):.2f} [{min(ratios):.2f}-{max(ratios):.2f}]")


if __name__ == "__main__":
    main()
