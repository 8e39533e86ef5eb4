"""Saves a rank's variables and command line, and the names that its launcher inherited."""

import json
import os
import sys
from pathlib import Path

entries = Path(f"/proc/{os.getppid()}/environ").read_text().split("\0")
variables = {
    **os.environ,
    "arguments": " ".join(sys.orig_argv[1:]),
    "inherited": " ".join(entry.partition("=")[0] for entry in entries),
}
Path(f"rank-{os.environ['RANK']}.json").write_text(json.dumps(variables))
