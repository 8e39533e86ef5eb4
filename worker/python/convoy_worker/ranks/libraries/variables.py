"""Gives each rank its own value of a library's global variable."""

import functools
import weakref
from collections.abc import Callable
from typing import Any

from convoy_worker.distributed.rank import Rank
from convoy_worker.patches import Target


class RankVariable:
    """The values are not saved, so they must not matter between steps unless `state` saves them."""

    def __init__(
        self, read: Callable[[], Any], write: Callable[[Any], None], initial: Callable[[], Any]
    ) -> None:
        """The current rank keeps the present value. Each other rank starts with `initial()`."""
        self.read = read
        self.write = write
        self.initial = initial
        self.values: weakref.WeakKeyDictionary[Rank, Any] = weakref.WeakKeyDictionary()

    def switch_to(self, rank: Rank) -> None:
        self.values[Rank.current] = self.read()
        self.write(self.values[rank] if rank in self.values else self.initial())


def keep_per_rank(target: Target, initial: Callable[[], Any]) -> None:
    read = functools.partial(getattr, target.owner, target.name)
    write = functools.partial(setattr, target.owner, target.name)
    Rank.world.switch_hooks.append(RankVariable(read, write, initial).switch_to)
