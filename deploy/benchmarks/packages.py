"""Times how long `convoy exec` takes to start with and without `--packages`, alternating the two.

    python3 packages.py requirements.txt

Run it in a project's folder, logged in to a cluster of one node.
"""

import argparse
import statistics
import subprocess
import time


def seconds_to_start(flags: list[str], module: str) -> float:
    """The time from the call of `convoy exec` until the job's first line of output arrives."""
    command = ["convoy", "exec", *flags, "--", "python", "-c", f"import {module}; print('started')"]
    began = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        seconds = [time.monotonic() - began for line in process.stdout or [] if line == "started\n"]
    if process.returncode != 0:
        raise SystemExit("the job failed")
    return seconds[0]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("file")
    parser.add_argument(
        "--module",
        default="torch",
        help="module to import; it must be available both with and without --packages",
    )
    parser.add_argument("--rounds", type=int, default=5)
    arguments = parser.parse_args()
    flags = ["--packages", arguments.file]
    print(f"first job: {seconds_to_start(flags, arguments.module):.1f} s")
    delays = []
    for _ in range(arguments.rounds):
        own = seconds_to_start(flags, arguments.module)
        plain = seconds_to_start([], arguments.module)
        print(f"with its packages {own:.2f} s, without {plain:.2f} s")
        delays.append(own - plain)
    print(f"delay: {statistics.median(delays):.2f} s [{min(delays):.2f}, {max(delays):.2f}]")


if __name__ == "__main__":
    main()
