"""Keeps scripts of edition 1 running as in released versions, which left Accelerate and Fabric as
they are. Where such a library saw only one process, a script averages its gradients itself.
"""

from convoy_worker.distributed.rank import Rank
from convoy_worker.process.errors import Code, ScriptError
from convoy_worker.process.job_code import Job


def is_first_edition() -> bool:
    return Job.edition == 1


def warn_of_one_process(library: str) -> None:
    if Rank.world.size > 1:
        Rank.world.warn(
            Code.CHANGED_TRAINING,
            f"{library} sees one process instead of {Rank.world.size} ranks, so it does not "
            "average gradients or gather values",
            "if it should, set python.edition = 2",
        )


def report_unsaved(headline: str, cure: str) -> None:
    """Raises an error, but only warns in edition 1."""
    if not is_first_edition():
        raise ScriptError(headline, hint=cure, code=Code.UNSAVED_STATE)
    Rank.world.warn(Code.UNSAVED_STATE, headline, cure)
