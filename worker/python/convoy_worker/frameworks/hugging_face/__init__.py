"""The adapter for the `Trainer` of transformers. Its modules import that library."""
