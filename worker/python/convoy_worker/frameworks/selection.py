"""Chooses the adapter for a script. It is imported only then, since it imports its framework."""

import sys

from convoy_worker.script.script import Script

LIGHTNING_PACKAGES = {"lightning", "pytorch_lightning"}


def adapt(script: Script) -> None:
    """Adds the functions that an adapter supplies for Hugging Face or Lightning, if any."""
    call = script.trainer_call
    # Each form is named after its main function.
    has_main_function = script.form in script.functions
    if call and not call.is_lightning:
        from convoy_worker.frameworks.hugging_face import adapter

        adapter.adapt(script, call)
    elif not has_main_function and not LIGHTNING_PACKAGES.isdisjoint(sys.modules):
        from convoy_worker.frameworks.lightning import forms

        forms.adapt(script)
