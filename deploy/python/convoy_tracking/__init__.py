"""Exports a job to MLflow or W&B. `convoy track` embeds this package, and calls `export.main`."""
