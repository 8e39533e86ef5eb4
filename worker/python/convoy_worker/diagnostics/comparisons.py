"""Compares the probes and attributes of several workers or runs; see `checks`."""

from collections.abc import Callable, Iterable
from typing import Any

from convoy_worker.objects.attributes import Snapshot, differences

# The digests "batch" and "result" of one shard. Some checks compare other digests in this form.
Probe = dict[str, str]


def all_equal(values: Iterable[Any]) -> bool:
    first, *others = values
    return all(other == first for other in others)


def explaining(drifts: list[Snapshot], probes: list[Probe]) -> list[str]:
    """The attributes whose values split the workers into the same groups as their probes do. This
    rules out an attribute such as a log, which differs on every worker.
    """

    def groups(values: list[Any]) -> list[int]:
        # Labels each value with the index of its first occurrence: [a, b, a] gives [0, 1, 0].
        return [values.index(value) for value in values]

    return [
        path
        for path in dict.fromkeys(differing(drifts))
        if groups([drift.get(path) for drift in drifts]) == groups(probes)
    ]


def differing(snapshots: list[Snapshot]) -> list[str]:
    """The paths at which any snapshot differs from the first. A path may be listed repeatedly."""
    return [path for other in snapshots[1:] for path in differences(snapshots[0], other)]


def stable_differences(
    first: Snapshot, second: Snapshot, repeat_second: Callable[[], Snapshot]
) -> list[str]:
    """The names whose values differ, except those that differ on every run, such as timings."""
    changed = differences(first, second)
    unstable = differences(second, repeat_second()) if changed else []
    return [name for name in changed if name not in unstable]
