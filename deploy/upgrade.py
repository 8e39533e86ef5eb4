"""Pauses all jobs of a cluster before an upgrade, and resumes them after it.

It calls the `convoy` on the PATH, which must be of the same release as the cluster: the old one for
`pause`, and the new one for `resume`. Further flags, such as --cluster, are passed on to it. Paths
in them and in its variables must be absolute.
"""

import argparse
import json
import subprocess
import sys
import time
from typing import NamedTuple

POLL_S = 1
# Marks the jobs to resume. A job that its owner has paused keeps the owner's reason.
PAUSE_REASON = "the cluster is being upgraded"


class Job(NamedTuple):
    id: str
    state: str
    reason: str
    has_workers: bool


class Cluster:
    def __init__(self, flags: list[str]) -> None:
        self.flags = flags

    def call(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = ["convoy", *arguments, *self.flags]
        # In the current folder, `convoy` would also find local runs.
        return subprocess.run(command, cwd="/", capture_output=True, text=True, check=False)

    def open_jobs(self) -> list[Job]:
        """The jobs that have not ended, in the order of their submission."""
        listing = self.call("ps", "-o", "json")
        if listing.returncode != 0:
            sys.exit(f"{listing.stderr}cannot list the jobs; fix that, and repeat this command")
        jobs = json.loads(listing.stdout)["jobs"]
        return [
            Job(job["job"], job["state"], job["reason"], job["workers_live"] > 0) for job in jobs
        ]


def pause(cluster: Cluster) -> None:
    """Returns once every job is paused or has ended, including those submitted meanwhile."""
    shown_causes: dict[str, str] = {}
    while jobs := [job for job in cluster.open_jobs() if job.state != "paused"]:
        # The queue comes first, or it would take the slots that the others leave.
        for job in sorted(jobs, key=lambda job: job.has_workers):
            request = cluster.call("pause", job.id, "--reason", PAUSE_REASON)
            cause = job.reason if request.returncode == 0 else request.stderr.strip()
            if shown_causes.get(job.id) != cause:
                print(f"waiting for {job.id}: {cause}", flush=True)
                shown_causes[job.id] = cause
        time.sleep(POLL_S)
    print("no job is running; upgrade all hosts, and then run this script with `resume`")


def resume(cluster: Cluster) -> None:
    failed = []
    for job in cluster.open_jobs():
        if PAUSE_REASON not in job.reason:
            continue
        request = cluster.call("resume", job.id)
        print(request.stdout + request.stderr, end="", flush=True)
        if request.returncode != 0:
            failed.append(job.id)
    if failed:
        sys.exit(f"still paused: {', '.join(failed)}; fix the errors, and repeat this command")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("action", choices=["pause", "resume"])
    arguments, flags = parser.parse_known_args()
    action = pause if arguments.action == "pause" else resume
    try:
        action(Cluster(flags))
    except OSError as error:
        sys.exit(f"cannot run `convoy`: {error}")
    except KeyboardInterrupt:
        sys.exit("interrupted; repeat this command to go on, or undo a `pause` with `resume`")


if __name__ == "__main__":
    main()
