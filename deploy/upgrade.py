"""Pauses all jobs of a cluster before an upgrade, and resumes them after it.

It calls the `convoy` on the PATH, which must be of the same release as the cluster: the old one for
`pause`, and the new one for `resume`. Further flags, such as --cluster, are passed on to it.
"""

import argparse
import json
import subprocess
import sys
import time
from pathlib import Path
from typing import NamedTuple

POLL_S = 1


class Job(NamedTuple):
    id: str
    state: str
    reason: str
    # 0 for a job that is not queued.
    queue_position: int


class Cluster:
    def __init__(self, flags: list[str]) -> None:
        self.flags = flags

    def call(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        command = ["convoy", *arguments, *self.flags]
        return subprocess.run(command, capture_output=True, text=True, check=False)

    def open_jobs(self) -> list[Job]:
        """The jobs that have not ended: those that hold slots, and then the queue in its order."""
        listing = self.call("ps", "-o", "json")
        if listing.returncode != 0:
            sys.exit(f"{listing.stderr}cannot list the jobs; fix that, and repeat this command")
        jobs = []
        for job in json.loads(listing.stdout)["jobs"]:
            position = (job.get("scheduling") or {}).get("position") or 0
            jobs.append(Job(job["job"], job["state"], job["reason"], position))
        return sorted(jobs, key=lambda job: job.queue_position)


def read_ids(record: Path) -> list[str]:
    return record.read_text().split() if record.exists() else []


def request_pause(cluster: Cluster, job: Job) -> str:
    """Returns why the job is not paused yet."""
    request = cluster.call("pause", job.id, "--reason", "the cluster is being upgraded")
    return job.reason if request.returncode == 0 else request.stderr.strip()


def pause(cluster: Cluster, record: Path) -> None:
    """Returns once every job is paused or has ended, including those submitted meanwhile."""
    shown_causes: dict[str, str] = {}
    while jobs := [job for job in cluster.open_jobs() if job.state != "paused"]:
        # Recorded first, so that an interruption can't leave a job paused for good.
        recorded = set(read_ids(record))
        with record.open("a") as file:
            file.writelines(f"{job.id}\n" for job in jobs if job.id not in recorded)
        # The queue comes first, or it would take the slots that the others leave.
        for job in reversed(jobs):
            cause = request_pause(cluster, job)
            if shown_causes.get(job.id) != cause:
                print(f"waiting for {job.id}: {cause}", flush=True)
                shown_causes[job.id] = cause
        time.sleep(POLL_S)
    record.touch()
    print(f"no job is running; upgrade all hosts, then resume the jobs in {record}")


def resume(cluster: Cluster, record: Path) -> None:
    """Resumes the recorded jobs in their earlier order. Those that have ended stay so."""
    if not record.exists():
        sys.exit(f"{record} does not exist; pass the file that `pause` wrote with --record")
    paused = {job.id for job in cluster.open_jobs() if job.state == "paused"}
    failed = []
    for job_id in read_ids(record):
        if job_id not in paused:
            continue
        request = cluster.call("resume", job_id)
        print(request.stdout + request.stderr, end="", flush=True)
        if request.returncode != 0:
            failed.append(job_id)
    if failed:
        sys.exit(f"still paused: {', '.join(failed)}; fix the errors above, and repeat this command")
    record.unlink()


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, allow_abbrev=False)
    parser.add_argument("action", choices=["pause", "resume"])
    parser.add_argument(
        "--record",
        type=Path,
        default=Path("paused-for-upgrade.txt"),
        help="the file that lists the jobs to resume (default: %(default)s)",
    )
    arguments, flags = parser.parse_known_args()
    action = pause if arguments.action == "pause" else resume
    try:
        action(Cluster(flags), arguments.record)
    except OSError as error:
        sys.exit(f"cannot {arguments.action} the jobs: {error}")
    except KeyboardInterrupt:
        sys.exit("interrupted; repeat this command to go on, or undo a `pause` with `resume`")


if __name__ == "__main__":
    main()
