"""Chooses the adapter for a script. It is imported only then, since it imports its framework."""

import sys

from convoy_worker.process import versions
from convoy_worker.script.script import Script

LIGHTNING_PACKAGES = ("lightning", "pytorch_lightning")


def adapt(script: Script) -> None:
    """Adds the functions that an adapter supplies for Hugging Face or Lightning, if any."""
    call = script.trainer_call
    # Each form is named after its main function.
    has_main_function = script.form in script.functions
    lightning_packages = [name for name in LIGHTNING_PACKAGES if name in sys.modules]
    if call and not call.is_lightning:
        check_version(script, versions.TRANSFORMERS, "transformers")
        from convoy_worker.frameworks.hugging_face import adapter

        adapter.adapt(script, call)
    elif lightning_packages and not has_main_function:
        check_version(script, versions.LIGHTNING, lightning_packages[0])
        from convoy_worker.frameworks.lightning import forms

        forms.adapt(script)


def check_version(script: Script, library: versions.Library, package: str) -> None:
    installed = getattr(sys.modules[package], "__version__", "")
    library.require(installed)
    script.notes += library.notes(installed)
