"""Loads the batches of a script's datasets, and checks that its samples are reproducible."""
