"""What the tests on Slurm and Kubernetes share: namespaces without a route out, a small job, and
the commands of the manual.
"""

import json
import os
import random
import re
import struct
import subprocess
import sys
import tempfile
import time
from pathlib import Path

ROOT = Path(__file__).resolve().parents[2]
# Only a hang takes so long.
TIMEOUT_S = 600
INSIDE = "CONVOY_SANDBOX"

SPEC = """name = "job"
[model]
name = "small_cnn"
classes = 4
[data]
format = "idx"
train_images = "data/train-images"
train_labels = "data/train-labels"
test_images = "data/test-images"
test_labels = "data/test-labels"
mean = [0.5]
std = [0.3]
[training]
epochs = {epochs}
global_batch = 48
data_shards = 3
[optimizer]
name = "sgd"
learning_rate = 0.01
momentum = 0.9
[elastic]
min_workers = 1
max_workers = 3
[checkpoints]
folder = "checkpoints"
"""


def enter(more_namespaces=(), prefix=()):
    """Runs this script again as the first process of new namespaces, so that all it starts ends
    with it. Outside it returns the exit code, and inside None.
    """
    if INSIDE in os.environ:
        return None
    with tempfile.TemporaryDirectory(prefix="convoy-launchers-") as folder:
        os.chmod(folder, 0o755)
        environment = {
            name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")
        }
        environment[INSIDE] = folder
        environment["PATH"] = os.pathsep.join(
            [os.environ["CONVOY_BIN_DIR"], os.environ["PATH"], "/usr/sbin"]
        )
        unshare = [
            "unshare",
            "--net",
            "--mount",
            "--uts",
            "--pid",
            "--fork",
            "--mount-proc",
            "--kill-child",
            *more_namespaces,
        ]
        # A shell as the first process collects the orphans of killed daemons.
        again = ["sh", "-c", '"$@"; exit $?', "sh", sys.executable, "-B", *sys.argv]
        return subprocess.run([*prefix, *unshare, *again], env=environment, check=False).returncode


def folder(name):
    path = Path(os.environ[INSIDE]) / name
    path.mkdir(parents=True, exist_ok=True)
    return path


def set_up_network(hosts, bridge, address, name_server):
    """`hosts` maps names to addresses, and `address` is that of this host on `bridge`."""
    run("mount -t tmpfs none /run")
    lines = "".join(f"{ip} {name}\n" for name, ip in {"localhost": "127.0.0.1", **hosts}.items())
    for name, text in {"hosts": lines, "resolv.conf": f"nameserver {name_server}\n"}.items():
        Path("/run", name).write_text(text)
        run(f"mount --bind /run/{name} /etc/{name}")
    run(f"ip link set lo up && ip link add {bridge} address 02:00:00:00:00:01 type bridge")
    run(f"ip address add {address}/24 dev {bridge} && ip link set {bridge} up")


def attempt(line, **options):
    return subprocess.run(
        line, shell=True, text=True, capture_output=True, timeout=TIMEOUT_S, check=False, **options
    )


def run(line, **options):
    """The standard output of a line of shell that must succeed."""
    ended = attempt(line, **options)
    assert ended.returncode == 0, (
        f"{line} ended with {ended.returncode}:\n{ended.stdout}{ended.stderr}"
    )
    return ended.stdout.strip()


def start(line, log, **options):
    with open(log, "a") as output:
        return subprocess.Popen(
            f"exec {line}",
            shell=True,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            **options,
        )


def eventually(what, look, explain=str):
    """Returns the first result of `look` that is true."""
    deadline = time.monotonic() + TIMEOUT_S
    while not (found := look()):
        assert time.monotonic() < deadline, f"waited in vain until {what}\n{explain()}"
        time.sleep(0.1)
    return found


def documented(page, beginning):
    """The one command in a code block of the manual that begins like this, without its comment."""
    lines = (ROOT / "docs" / page).read_text().splitlines()
    found = {line.split("  #")[0].strip() for line in lines if line.startswith("    " + beginning)}
    assert len(found) == 1, f"{page} has {len(found)} commands that begin with {beginning!r}"
    return found.pop()


def write_job(path, epochs):
    """Writes job.toml with its data: 50 steps an epoch on seeded noise."""
    (path / "data").mkdir(parents=True)
    draw = random.Random(7)
    for split, count in (("train", 2400), ("test", 48)):
        (path / f"data/{split}-images").write_bytes(
            struct.pack(">4I", 0x803, count, 12, 12) + draw.randbytes(count * 12 * 12)
        )
        (path / f"data/{split}-labels").write_bytes(
            struct.pack(">2I", 0x801, count) + bytes(index % 4 for index in range(count))
        )
    (path / "job.toml").write_text(SPEC.format(epochs=epochs))
    return path


def last_epoch(output):
    """The highest epoch in the progress lines, which may skip some epochs. 0 without such lines."""
    return max(map(int, re.findall(r"epoch (\d+)/", output)), default=0)


def weights(summary):
    return json.loads(Path(summary).read_text())["weights_sha256"]


def reference_weights(epochs):
    """Those of an undisturbed run on one machine."""
    path = write_job(folder(f"reference-{epochs}"), epochs)
    run("convoy run job.toml --workers 1 --summary summary.json", cwd=path)
    return weights(path / "summary.json")
