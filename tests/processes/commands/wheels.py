"""Small packages for tests: a writer of wheels, an index on HTTP, and a build backend (PEP 517)."""

import base64
import functools
import http.server
import importlib.util
import os
import sys
import zipfile
from pathlib import Path


def write_wheel(folder, name, version, files):
    info = f"{name}-{version}.dist-info"
    path = Path(folder) / f"{name}-{version}-py3-none-any.whl"
    path.parent.mkdir(parents=True, exist_ok=True)
    files = {
        **files,
        f"{info}/METADATA": f"Metadata-Version: 2.1\nName: {name}\nVersion: {version}\n",
        f"{info}/WHEEL": "Wheel-Version: 1.0\nRoot-Is-Purelib: true\nTag: py3-none-any\n",
    }
    files[f"{info}/RECORD"] = "".join(f"{file},,\n" for file in [*files, f"{info}/RECORD"])
    with zipfile.ZipFile(path, "w") as wheel:
        for file, text in files.items():
            wheel.writestr(file, text)
    return path.name


def build_wheel(wheel_directory, config_settings=None, metadata_directory=None):
    """Builds the package `own`, whose module is the variable `module` of the project's
    `build_own.py`.
    """
    import build_own

    return write_wheel(wheel_directory, "own", "1.0", {"own.py": build_own.module})


def write_index(folder, torch_folder):
    for version in (1, 2):
        write_wheel(f"{folder}/scale", "scale", f"{version}.0", {"scale.py": f"FACTOR = {version}"})
    # A real torch would be a download of several GB.
    write_wheel(f"{folder}/torchlink", "torchlink", "1.0", {"torchlink.pth": f"{torch_folder}\n"})


class Handler(http.server.SimpleHTTPRequestHandler):
    """Serves the index a second time below /private, with a password."""

    def send_head(self):
        if self.path.startswith("/private/"):
            if self.headers["Authorization"] != f"Basic {base64.b64encode(b'ada:secret').decode()}":
                return self.send_error(401)
            self.path = self.path.removeprefix("/private")
        return super().send_head()

    def log_message(self, *_):
        print(self.client_address[0], self.command, self.path, flush=True)


def index_server(folder, address):
    return http.server.ThreadingHTTPServer(address, functools.partial(Handler, directory=folder))


if __name__ == "__main__":
    write_index(
        "index", os.path.dirname(importlib.util.find_spec("torch").submodule_search_locations[0])
    )
    server = index_server("index", (sys.argv[1], 8000))
    print("ready", flush=True)
    server.serve_forever()
