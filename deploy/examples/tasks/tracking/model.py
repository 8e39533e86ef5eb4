"""Tracking by detection."""

from detection.model import model

__all__ = ["model"]
