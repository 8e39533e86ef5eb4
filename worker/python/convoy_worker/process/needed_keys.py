"""Collects the job spec settings that a script turns out to need while it loads, such as
`python.ranks = true`. `convoy new` writes them into the spec that it generates.
"""

import json

NEEDED: dict[str, str] = {}


def need(key: str, value: object) -> None:
    """Records that the script needs `key = value`. The first value for a key is kept."""
    NEEDED.setdefault(key, json.dumps(value))


def withdraw(key: str) -> None:
    """Leaves `key` to the user, although it has been recorded."""
    NEEDED.pop(key, None)


def needed_keys() -> dict[str, str]:
    """Maps each dotted key to its value, formatted as TOML."""
    return NEEDED
