"""Checks that a script is reproducible, and finds the causes of NaNs and of slow steps."""
