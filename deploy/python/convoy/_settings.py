"""Writes Python values as `--set` flags, in TOML, so that they keep their types."""

import json
import os
from collections.abc import Mapping


def set_flags(settings: Mapping[str, object] | None) -> list[str]:
    """TOML has no null, so None removes its key from the spec."""
    return [
        f"--set={key}={'' if value is None else _toml(key, value)}"
        for key, value in (settings or {}).items()
    ]


def _toml(key: str, value: object) -> str:
    if hasattr(value, "tolist"):  # The scalars and arrays of NumPy and PyTorch.
        value = value.tolist()
    if isinstance(value, os.PathLike):
        value = os.fspath(value)
    if isinstance(value, str):
        # TOML accepts JSON's string escapes, except surrogate pairs. It also requires DEL to be
        # escaped.
        return json.dumps(value, ensure_ascii=False).replace("\x7f", "\\u007f")
    # This includes booleans, which JSON and TOML both write as `true` and `false`.
    if isinstance(value, int):
        if not -(2**63) <= value < 2**63:
            raise ValueError(
                f"{key}: {value} is out of range; integers in a job spec must fit in 64 bits "
                "(signed)"
            )
        return json.dumps(value)
    if isinstance(value, float):
        return repr(value)
    if isinstance(value, list | tuple):
        return "[" + ", ".join(_toml(key, item) for item in value) + "]"
    if isinstance(value, Mapping):
        return (
            "{"
            + ", ".join(
                f"{_toml(key, str(name))} = {_toml(key, item)}" for name, item in value.items()
            )
            + "}"
        )
    raise TypeError(
        f"{key}: a spec can't hold {value!r}; use a string, path, number, boolean, list or dict"
    )
