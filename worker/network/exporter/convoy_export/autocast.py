"""Records a model's `torch.autocast(enabled=False)` blocks during export, as calls to a custom
operator, so that workers also run those blocks without mixed precision.

torch.export has its own representation of such blocks, but it loses any `torch.no_grad()` inside.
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
    """Patches `torch.autocast` to keep its `enabled` argument as written.

    Without a GPU, `torch.autocast("cuda")` disables itself, and would be mistaken for a block with
    `enabled=False`. The patch must also be active while the model's code is imported, because that
    is when decorators are created.
    """
    plain = torch.autocast.__init__

    def initialise(
        self: Any,
        device_type: str,
        dtype: torch.dtype | None = None,
        enabled: bool = True,
        cache_enabled: bool | None = None,
    ) -> None:
        plain(self, device_type, dtype, enabled, cache_enabled)
        self._enabled = enabled

    return mock.patch.object(torch.autocast, "__init__", initialise)


def recording_autocast() -> contextlib.AbstractContextManager[Any]:
    """Patches `torch.autocast` so that the outermost block calls `AUTOCAST` on entry and exit,
    whichever device it names.
    """
    depth = 0

    def enter(self: Any) -> Any:
        nonlocal depth
        if self._enabled:
            raise ValueError(
                "exported models support torch.autocast only with enabled=False; "
                "remove the autocast block, and set training.precision in the job spec"
            )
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
