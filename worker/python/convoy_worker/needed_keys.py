"""Collects the keys of the job spec that a script turns out to need, for `convoy new`."""

import json

NEEDED: dict[str, str] = {}


def need(key: str, value: object) -> None:
    NEEDED.setdefault(key, json.dumps(value))


def needed_keys() -> dict[str, str]:
    """Each value is written as in TOML."""
    return NEEDED
