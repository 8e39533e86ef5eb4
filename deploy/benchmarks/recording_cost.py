"""Measures what recording each sample's loss adds to a step.

    python3 recording_cost.py SPEC --rounds 7 -- --set training.epochs=1

Needs `convoy` on the PATH. Arguments after `--` go to `convoy run`.
"""

import argparse
import contextlib
import json
import statistics
import subprocess
import tempfile
import time
from pathlib import Path


def thread_seconds(run: "subprocess.Popen[bytes]") -> dict[str, float]:
    """The CPU time of the worker's threads by name, as last seen before the run ends."""
    seconds: dict[str, float] = {}
    while run.poll() is None:
        time.sleep(0.25)
        for thread in Path("/proc").glob("[0-9]*/task/*"):
            with contextlib.suppress(OSError):
                # The thread "losses" records the losses, and "training" trains. The first field of
                # schedstat is a thread's CPU time in nanoseconds.
                if (name := (thread / "comm").read_text().strip()) in ("losses", "training"):
                    seconds[name] = max(
                        seconds.get(name, 0.0),
                        int((thread / "schedstat").read_text().split()[0]) / 1e9,
                    )
    return seconds


def measure(spec: Path, flags: list[str], records: bool) -> tuple[float, float]:
    """Images per second, and the recording thread's CPU time relative to the training thread's."""
    with tempfile.TemporaryDirectory() as folder:
        settings = [
            "--set",
            f"logging.sample_losses={json.dumps(records)}",
            "--set",
            f"checkpoints.folder={folder}/checkpoints",
        ]
        command = [
            "convoy",
            "run",
            str(spec),
            "--workers",
            "1",
            "--work-dir",
            folder,
            "--summary",
            f"{folder}/summary.json",
            *settings,
            *flags,
        ]
        seconds = thread_seconds(
            subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        )
        return (
            json.loads(Path(folder, "summary.json").read_text())["images_per_second"],
            seconds["losses"] / seconds["training"],
        )


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("spec", type=Path)
    parser.add_argument("--rounds", type=int, default=7)
    arguments, flags = parser.parse_known_args()
    ratios, shares = [], []
    for number in range(arguments.rounds):
        order = [True, False] if number % 2 else [False, True]
        results = {
            records: measure(arguments.spec, [flag for flag in flags if flag != "--"], records)
            for records in order
        }
        # Each result is (images per second, relative CPU time), keyed by whether it recorded.
        ratios.append(results[False][0] / results[True][0])
        shares.append(100 * results[True][1])
    for name, values in (
        ("time of a step with recording / without", ratios),
        ("recording thread, % of the training thread", shares),
    ):
        print(f"{name}: {statistics.median(values):.3f} [{min(values):.3f}-{max(values):.3f}]")


if __name__ == "__main__":
    main()
