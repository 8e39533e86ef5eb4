"""The loader processes of `convoy new` and `convoy validate`.

Their check reads the datasets in its own process, to see how that changes their attributes. So that
a dataset which breaks after a fork fails there too, it also reads batches in these processes.
"""

import os
import signal
from typing import Any

from convoy_worker.data.datasets import Datasets
from convoy_worker.data.loading import LoaderProcess, Request
from convoy_worker.process.errors import ConvoyError

# Two are enough to show that they share something, such as a connection.
PROCESSES = 2
FORK_CAUSE = "the same samples could be read in the main process, but not in a forked data loader"
FORK_CURE = "open connections, pools and readers at the first __getitem__ of each process"


class TrialLoaders:
    are_requested = False

    def __init__(self, datasets: Datasets) -> None:
        """Create this where a job forks its loaders, which is before any sample is read."""
        self.datasets = datasets
        self.processes = [LoaderProcess(datasets.load) for _ in range(PROCESSES)]

    def load(self, request: Request) -> list[Any]:
        """The batch as each of the processes reads it, all at the same time."""
        batches = [process.submit(request) for process in self.processes]
        try:
            return [batch() for batch in batches]
        except ConvoyError as error:
            # If this fails too, the fork is not to blame.
            self.datasets.load(request)
            error.causes.append(FORK_CAUSE)
            error.hints = [FORK_CURE]
            raise

    def close(self) -> None:
        for process in self.processes:
            os.kill(process.pid, signal.SIGKILL)
            os.waitpid(process.pid, 0)


def request_trial_loaders() -> None:
    """Makes `Runner.build` fork them."""
    TrialLoaders.are_requested = True
