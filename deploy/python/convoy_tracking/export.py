"""Sends the messages on standard input to a tracker, and retries after outages."""

import json
import os
import signal
import socket
import sys
import time
from collections.abc import Iterator
from typing import Any

from convoy_tracking.errors import MAX_UPLOAD_ATTEMPTS, ExportError, RetryError, describe
from convoy_tracking.messages import Image, Job
from convoy_tracking.mlflow_tracker import Mlflow
from convoy_tracking.wandb_tracker import Wandb

MAX_RETRY_SECONDS = 30
# Attempts to open the run; they take about 13 minutes. The limit is needed because the libraries
# report a wrong address, a bad certificate or a deleted run in the same way as an outage.
MAX_ATTEMPTS_BEFORE_SUCCESS = 30
# Attempts to send one message; they take about 13 minutes. Each follows a successful request, so
# the server is up and is rejecting this message.
MAX_REJECTIONS = 30


class ImageSender:
    """Skips the images that a tracker rejects, so that they don't hold up the metrics."""

    def __init__(self, tracker: Mlflow | Wandb) -> None:
        self.tracker = tracker
        # The failures since the last image that arrived.
        self.failures = 0
        self.lacks_package = False

    def send(self, image: Image) -> None:
        if self.lacks_package:
            return
        try:
            self.tracker.log_image(image)
            self.failures = 0
        except ImportError as error:
            self.lacks_package = True
            print(
                f"warning: images are not exported: {error}; install Pillow and NumPy for "
                f"{sys.executable}",
                file=sys.stderr,
            )
        except Exception as error:
            self.failures += 1
            if self.tracker.is_transient(error) and self.failures < MAX_UPLOAD_ATTEMPTS:
                raise
            print(
                f"warning: image {image['name']!r} of step {image['step']} was not exported: "
                f"{describe(error)}",
                file=sys.stderr,
            )


def lock(name: str) -> socket.socket:
    """Takes a host-wide lock by binding an abstract Unix socket, which is released when the process
    ends.
    """
    holder = socket.socket(socket.AF_UNIX)
    try:
        holder.bind(f"\0convoy-track-{name}")
    except OSError as error:
        raise RetryError(
            "another `convoy track` process on this host is already exporting this job"
        ) from error
    return holder


# Sends each message, and retries it after transient errors. After an error, `last_step` is reset so
# that the run is opened again, which tells what has already arrived. Stops if the parent process
# dies.
def export(tracker: Mlflow | Wandb, job: Job, messages: Iterator[dict[str, Any]]) -> None:
    parent = os.getppid()
    holder = None
    # The last step that the server has; None while the run must be opened.
    last_step = None
    has_opened = False
    failures = 0
    sent_tags: dict[str, str] = {}
    images = ImageSender(tracker)
    for message in messages:
        delay = 1
        rejections = 0
        # Retry this message until it is sent. The parent's id changes if `convoy track` dies.
        while os.getppid() == parent:
            try:
                holder = holder or lock(f"{type(tracker).__name__}-{job['identity']}")
                # `open` returns None if the job is already fully exported.
                if last_step is None and (last_step := tracker.open(job)) is None:
                    # Read the remaining messages, so that `convoy track` can finish writing.
                    sys.stdin.read()
                    return
                has_opened = True
                if "state" in message:
                    tracker.close(message["state"], message["model"])
                    return print(
                        f"job {job['job']} was exported (state: {message['state']})",
                        file=sys.stderr,
                    )
                if "image" in message:
                    images.send(message["image"])
                    break
                tags = {
                    name: text
                    for name, text in message["tags"].items()
                    if sent_tags.get(name) != text
                }
                if (rows := [row for row in message["rows"] if row["step"] > last_step]) or tags:
                    tracker.log(rows, tags)
                sent_tags |= tags
                break
            except Exception as error:
                if not isinstance(error, RetryError):
                    if not tracker.is_transient(error):
                        raise
                    failures += 1
                if not has_opened and failures >= MAX_ATTEMPTS_BEFORE_SUCCESS:
                    raise ExportError(
                        f"cannot open a run on the tracking server after {failures} tries: "
                        f"{describe(error)}; {tracker.OPEN_HINT}"
                    ) from error
                # The run was open, so it was this message that failed.
                if last_step is not None:
                    rejections += 1
                if rejections >= MAX_REJECTIONS:
                    cure = "look for the cause in the server's log, then run `convoy track` again"
                    raise ExportError(
                        f"the server has rejected the same request {rejections} times: "
                        f"{describe(error)}; {cure}"
                    ) from error
                print(f"warning: trying again in {delay} s: {describe(error)}", file=sys.stderr)
                time.sleep(delay)
                last_step = None
                delay = min(2 * delay, MAX_RETRY_SECONDS)


def main(name: str) -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    # Don't import from the working directory, where a `wandb` folder of runs could shadow the
    # package.
    sys.path[:] = [folder for folder in sys.path if folder]
    # A line is incomplete only if `convoy track` was killed.
    messages = (json.loads(line) for line in sys.stdin if line.endswith("\n"))
    try:
        tracker = Mlflow() if name == "mlflow" else Wandb()
        if job := next(messages, None):
            export(tracker, job, messages)
    except ExportError as error:
        sys.exit(str(error))
    except ImportError as error:
        sys.exit(
            f"{error}; run `{sys.executable} -m pip install {name}`, or set CONVOY_PYTHON to a "
            "Python that has the package"
        )
    except Exception as error:  # noqa: BLE001 - a traceback could show a password.
        sys.exit(f"{type(error).__name__}: {describe(error)}")
