"""Compares a ported script with its original, for `convoy verify-port`.

`original` runs inside the unchanged program and writes a `recording`. `port` then computes the same
steps in a worker. A *round* is the batches up to and including an update of the weights.
"""
