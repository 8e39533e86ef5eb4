"""Stands in for PyPI, and for the site from which uv downloads Python."""

import json
import os
import runpy
import threading

from sandbox import ROOT, run


def serve(path, host, torch_folder):
    """Returns the mirror's address. Its package `torchlink` finds torch in `torch_folder`."""
    wheels = runpy.run_path(str(ROOT / "tests/processes/commands/wheels.py"))
    wheels["write_index"](path, torch_folder)
    server = wheels["index_server"](path, (host, 0))
    address = f"http://{host}:{server.server_port}"

    parent, name = os.path.split(os.environ["CONVOY_PORTABLE_PYTHON"])
    run(
        f"tar -C {parent} --hard-dereference -c {name}/bin {name}/lib | gzip -1 > "
        f"{path}/python.tar.gz"
    )
    version = run(f"{parent}/{name}/bin/python3 --version").split()[1]
    python = {
        "name": "cpython",
        "arch": {"family": "x86_64"},
        "os": "linux",
        "libc": "gnu",
        "url": f"{address}/python.tar.gz",
        **dict(zip(["major", "minor", "patch"], map(int, version.split(".")), strict=True)),
    }
    (path / "pythons.json").write_text(json.dumps({f"cpython-{version}-linux-x86_64-gnu": python}))
    threading.Thread(target=server.serve_forever, daemon=True).start()
    return address
