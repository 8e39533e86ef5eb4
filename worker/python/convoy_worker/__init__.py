"""The Python half of the engine that trains a user's PyTorch script; see `../README.md`."""
