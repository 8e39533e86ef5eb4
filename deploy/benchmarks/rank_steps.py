"""Compares a step of the examples `gan.py` and `simclr.py` under Convoy and under torchrun.

    python3 rank_steps.py gan --workers 2 --shards 2 --rounds 30

Both jobs run at the same time and take short turns, so that they see the machine in the same state.
Needs `convoy` on the PATH, and torchvision.
"""

import argparse
import contextlib
import math
import os
import random
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

EXAMPLES = Path(__file__).parent.parent / "examples" / "python"
# Includes the steps of Convoy's checks at the start.
WARM_UP_STEPS = 12
# In the first step of a turn, the caches are cold and the other ranks are ahead.
UNTIMED_STEPS = 1
# The longest wait for a job's start or for one of its turns.
TIMEOUT_S = 600
BOOTSTRAP_SAMPLES = 10_000
# This code is appended to the example. Rank 0 waits for its turn, and then reports the mean time of
# the turn's steps. The other ranks wait for it in their next collective.
TURNS = """
import itertools, socket, time
def take_turns():
    for _ in range({warm_up_steps}):
        yield
    connection = socket.socket(socket.AF_UNIX)
    connection.connect({address!r})
    while connection.recv(1):
        for _ in range({untimed_steps}):
            yield
        start = time.monotonic()
        for _ in range({steps}):
            yield
        connection.sendall(f"{{(time.monotonic() - start) / {steps}}}\\n".encode())
    yield from itertools.repeat(None)
# An attribute of torch, since Convoy's checks would report a global that changes.
torch._benchmark_turns = take_turns()
untimed_step = step
def step(state, batch, progress):
    if torch.distributed.get_rank() == 0:
        next(torch._benchmark_turns)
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


@contextlib.contextmanager
def start_job(command: list[str], arguments: argparse.Namespace) -> Iterator[socket.socket]:
    """Starts the command, and yields the connection to its rank 0 once that waits for a turn."""
    with tempfile.TemporaryDirectory() as folder, socket.socket(socket.AF_UNIX) as listener:
        project = shutil.copytree(EXAMPLES, Path(folder, "project"))
        address = str(Path(folder, "turns"))
        listener.bind(address)
        listener.listen()
        listener.settimeout(TIMEOUT_S)
        code = TURNS.format(
            address=address,
            warm_up_steps=WARM_UP_STEPS,
            untimed_steps=UNTIMED_STEPS,
            steps=arguments.steps,
        )
        with (project / f"{arguments.example}.py").open("a") as script:
            script.write(code)
        environment = os.environ | {"OMP_NUM_THREADS": "1", "GLOO_SOCKET_IFNAME": "lo"}
        log = Path(folder, "log")
        with log.open("w") as output:
            job = subprocess.Popen(
                command, cwd=project, env=environment, stdout=output, stderr=output
            )
        try:
            connection, _ = listener.accept()
            with connection:
                connection.settimeout(TIMEOUT_S)
                yield connection
        except BaseException:
            job.terminate()
            print(log.read_text(), file=sys.stderr)
            raise
        finally:
            # Without the connection, the job runs its last steps and ends.
            job.wait()


def step_seconds(connection: socket.socket) -> float:
    """Gives a job one turn, and returns the mean time of its steps."""
    connection.sendall(b"1")
    with connection.makefile() as answers:
        answer = answers.readline()
    if not answer:
        sys.exit("a job has ended before its last turn; see its output above")
    return float(answer)


def describe_ratios(ratios: list[float]) -> str:
    """The geometric mean, with a 95 % confidence interval by bootstrapping."""
    generator = random.Random(0)
    means = sorted(
        statistics.geometric_mean(generator.choices(ratios, k=len(ratios)))
        for _ in range(BOOTSTRAP_SAMPLES)
    )
    tail = math.floor(0.025 * BOOTSTRAP_SAMPLES)
    return f"{statistics.geometric_mean(ratios):.3f} [{means[tail]:.3f}-{means[-tail - 1]:.3f}]"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("example", choices=["gan", "simclr"])
    parser.add_argument("--workers", type=int, default=2)
    parser.add_argument("--shards", type=int, default=2)
    parser.add_argument("--batch-size", type=int, default=32, help="samples per data shard")
    parser.add_argument("--steps", type=int, default=2, help="timed steps in each turn")
    parser.add_argument("--rounds", type=int, default=30)
    parser.add_argument(
        "--sync-batch-norm",
        action="store_true",
        help="only for Convoy; torch's SyncBatchNorm needs GPUs",
    )
    arguments = parser.parse_args()
    # One turn more than is needed, so that neither job ends during the last round.
    steps = WARM_UP_STEPS + (arguments.rounds + 1) * (UNTIMED_STEPS + arguments.steps)
    ratios = []
    with (
        start_job(convoy_command(arguments, steps), arguments) as convoy,
        start_job(torchrun_command(arguments, steps), arguments) as torchrun,
    ):
        jobs = {"Convoy": convoy, "DDP": torchrun}
        for number in range(arguments.rounds):
            order = sorted(jobs, reverse=number % 2 == 1)
            seconds = {name: step_seconds(jobs[name]) for name in order}
            # Scale DDP's time to the same number of samples: its step has one batch per worker, and
            # Convoy's has one per data shard.
            seconds["DDP"] *= arguments.shards / arguments.workers
            ratios.append(seconds["Convoy"] / seconds["DDP"])
            print(
                f"round {number + 1}: Convoy {1000 * seconds['Convoy']:.0f} ms, DDP "
                f"{1000 * seconds['DDP']:.0f} ms",
                flush=True,
            )
    print(f"Convoy / DDP: {describe_ratios(ratios)}")


if __name__ == "__main__":
    main()
