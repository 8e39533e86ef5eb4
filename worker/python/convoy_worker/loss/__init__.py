"""Trains a script without `python.ranks`: each worker has one model, which Convoy updates."""
