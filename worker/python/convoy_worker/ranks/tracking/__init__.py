"""Saves what steps change in arbitrary Python objects, such as a Trainer's callbacks.

`baseline` names the objects that exist after `setup()`, which every new rank has too. `tracker`
saves the differences from that, using `encoding`, and restores them in place, using `decoding`.
"""
