"""Records `torch.autocast(enabled=False)` as calls of an operator of our own.

torch.export has its own form for such blocks, but loses a `torch.no_grad()` inside of them.
"""
from __future__ import annotations

import contextlib
from typing import Any
from unittest import mock

import torch

LIBRARY = torch.library.Library("convoy", "FRAGMENT")
LIBRARY.define("autocast(bool enabled) -> ()")
LIBRARY.impl("autocast", lambda enabled: None, "CompositeExplicitAutograd")
AUTOCAST = torch.ops.convoy.autocast.default
torch.fx.node.has_side_effect(AUTOCAST)


def autocast_as_written() -> contextlib.AbstractContextManager[Any]:
    """Without a GPU, `torch.autocast("cuda")` turns itself off, and would pass for a block in f32.

    This must cover the import of the network too, where decorators are made.
    """
    plain = torch.autocast.__init__

    def initialise(self: Any, device_type: str, dtype: torch.dtype | None = None,
                   enabled: bool = True, cache_enabled: bool | None = None) -> None:
        plain(self, device_type, dtype, enabled, cache_enabled)
        self._enabled = enabled

    return mock.patch.object(torch.autocast, "__init__", initialise)


def recording_autocast() -> contextlib.AbstractContextManager[Any]:
    """While it lasts, a block calls `AUTOCAST` at both ends, whichever device it names."""
    depth = 0

    def enter(self: Any) -> Any:
        nonlocal depth
        if self._enabled:
            raise ValueError("network files support torch.autocast only with enabled=False: "
                             "remove it, and set training.precision in the job spec")
        if depth == 0:
            AUTOCAST(False)
        depth += 1
        return self

    def leave(self: Any, *_error: object) -> None:
        nonlocal depth
        depth -= 1
        if depth == 0:
            AUTOCAST(True)

    return mock.patch.multiple(torch.autocast, __enter__=enter, __exit__=leave)
