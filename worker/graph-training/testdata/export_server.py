"""Runs the exporter many times in one process, since PyTorch starts slowly. See
worker/graph-training/src/tests/python.rs.

    python3 export_server.py EXPORTER_FOLDER TORCH_VERSION

Each line of the input is a JSON list: a folder, then the arguments of an export in it. The answer
is a JSON string with the error, empty if there is none.
"""

import json
import linecache
import os
import sys

import torch

if torch.__version__.partition("+")[0] != sys.argv[2]:
    sys.exit(f"this is PyTorch {torch.__version__}")
sys.path.insert(0, sys.argv[1])
from convoy_export import main, problems


def refuse_download(url, *_arguments, **_options):
    raise RuntimeError(f"tests download no weights, and {url} was asked for")


torch.hub.load_state_dict_from_url = refuse_download
answers, sys.stdout = sys.stdout, sys.stderr
print("ready", file=answers, flush=True)
for line in sys.stdin:
    folder, *words = json.loads(line)
    os.chdir(folder)
    linecache.clearcache()
    try:
        main.run(main.arguments(words))
        error = ""
    except problems.Refused as refused:
        error = str(refused)
    print(json.dumps(error), file=answers, flush=True)
