"""Trains a script with `python.ranks`: each data shard has its own model and optimizer."""
