"""Patches Accelerate and Fabric when a script with ranks imports them."""

from collections.abc import Callable

from convoy_worker import patches
from convoy_worker.process.import_watch import ImportWatch
from convoy_worker.ranks.libraries import accelerate, fabric


def install(has_own_loop: bool) -> None:
    """Call before importing the script. `has_own_loop` is True for the "step" form. Other scripts
    use these libraries only through a Trainer, whose adapter configures them.
    """
    # Each function takes the name of the module that has just been imported.
    installers: list[tuple[patches.Patch, Callable[[str], None]]] = [
        (patches.ACCELERATE_RANK, accelerate.follow_rank),
        (patches.LIGHTNING_RANK, fabric.follow_rank),
    ]
    if has_own_loop:
        installers.append((patches.ACCELERATOR_CREATION, accelerate.patch))
        installers.append((patches.FABRIC_CREATION, fabric.patch))
    by_module = {module: function for patch, function in installers for module in patch.modules}
    ImportWatch(by_module, lambda module: by_module[module](module)).start()
