"""Adapters that supply the functions of a script from a Lightning or Hugging Face Trainer."""
