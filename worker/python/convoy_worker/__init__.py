"""The Python half of the engine that trains a user's PyTorch script. Rust calls into this package
through `replica.Replica`, and the package calls Rust through the `convoy_native` module.
"""
