"""The results of a comparison, and how they are printed."""

from enum import Enum
from typing import NamedTuple


class Verdict(Enum):
    SAME = "same"
    DIFFERENT = "DIFFERENT"
    UNKNOWN = "unknown"


class Finding(NamedTuple):
    topic: str
    verdict: Verdict
    text: str
    # The likely cause of a difference, or its cure.
    hint: str = ""


def same(topic: str, text: str) -> Finding:
    return Finding(topic, Verdict.SAME, text)


def different(topic: str, text: str, hint: str) -> Finding:
    return Finding(topic, Verdict.DIFFERENT, text, hint)


def unknown(topic: str, text: str) -> Finding:
    return Finding(topic, Verdict.UNKNOWN, text)


def contrast(subject: str, original: object, port: object) -> str:
    return f"{subject} {original} in the original, but {port} in the port"


def first_difference(findings: list[Finding]) -> Finding | None:
    return next((finding for finding in findings if finding.verdict is Verdict.DIFFERENT), None)


def describe(findings: list[Finding]) -> str:
    lines = [f"{item.verdict.value:<10} {item.topic:<11} {item.text}" for item in findings]
    if first := first_difference(findings):
        lines += [f"\nthe first difference: {first.text}", f"  hint: {first.hint}"]
    else:
        lines.append("\nthe port trains like the original, as far as they were compared")
    return "\n".join(lines)
