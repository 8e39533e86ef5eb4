"""Imports the user's script, calls its functions, and seeds and inspects its objects."""
