"""The part of a `Runner` that lets `convoy replay --pdb` stop in one step."""

import contextlib
from typing import TYPE_CHECKING

from convoy_worker.script import hook_files
from convoy_worker.script.script import Script

if TYPE_CHECKING:
    from convoy_worker.script.debugger import Debugger


class Debugging:
    script: Script
    # Set for the step that is debugged.
    debugger: "Debugger | None" = None

    def attach_debugger(self, shard: int, terminal: str) -> None:
        # Import lazily, because importing `pdb` changes how Python reads its input.
        from convoy_worker.script.debugger import Debugger

        # The user may want to save values from the debugger.
        hook_files.uncover()
        self.debugger = Debugger(self.script.path, shard, terminal)

    def close_debugger(self) -> bool:
        """Returns whether the user has ended the step early."""
        assert self.debugger
        return self.debugger.close()

    def debugging(self, shard: int) -> contextlib.AbstractContextManager[None]:
        """A context around the script's work on a data shard, in which a debugger may stop."""
        return self.debugger.watching_shard(shard) if self.debugger else contextlib.nullcontext()

    def debugging_exceptions(self, subject: str) -> contextlib.AbstractContextManager[None]:
        if self.debugger:
            return self.debugger.examining_exceptions(subject)
        return contextlib.nullcontext()
