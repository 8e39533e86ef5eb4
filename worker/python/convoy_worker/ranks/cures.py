"""The advice for a script with ranks whose results depend on values that are not saved."""

from convoy_worker.script.script import Script

MODULE_CURE = (
    "Compute such values from `progress`, or save them in a buffer or with get_extra_state() and "
    "set_extra_state()."
)
STATE_CURE = (
    "Keep everything that a step changes in the dict that setup() returns; a module saves only its "
    "parameters, buffers and extra state."
)
GLOBAL_CURE = (
    "To keep using a global list, dict or tensor, add it to the dict that setup() returns, so that "
    "each rank gets its own copy."
)
EVALUATION_CURE = "Set such values from `progress` in evaluate() too, or keep them in a buffer."


def model_cure(script: Script, has_own_setup: bool) -> str:
    if script.is_main:
        return script.terms.unsaved_value_cure
    return f"{STATE_CURE} {GLOBAL_CURE}" if has_own_setup else MODULE_CURE


def evaluation_cure(script: Script) -> str:
    return script.terms.unsaved_value_cure if script.is_main else EVALUATION_CURE
