"""What the tests share. It is not part of the worker."""
