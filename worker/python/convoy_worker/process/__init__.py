"""Sets up the Python process of a worker, and reports its errors and warnings.

**Absent:** no module here imports torch while it is loaded, since torch may be missing.
"""
