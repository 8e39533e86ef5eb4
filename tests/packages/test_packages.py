"""Installs Convoy as docs/how-to/install.md says, outside the tree, and trains with it.

`cargo xtask test --long dist` builds the packages and runs this.
"""

import json
import os
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path

# The job and the commands of the manual are shared with the tests of the launchers.
sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "launchers"))

import sandbox
from sandbox import ROOT

# Only a hang takes so long, even in a build on two cores.
TIMEOUT_S = 2 * 60 * 60
SYSTEM_PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
# The only variables that are inherited: they say how this machine reaches its registries.
REGISTRY_VARIABLE = re.compile(
    r"PIP_.*|SSL_CERT_.*|.*_CA_BUNDLE|.*_CAINFO|.*_PROXY|CARGO_(HTTP|NET|REGISTRIES)_.*",
    re.IGNORECASE,
)

# The build from Git tests the build backend on a clean clone. Optimising it would take much
# longer, and the wheel covers that. The weights stay the same: Rust never reorders floating-point
# arithmetic, and worker/torch/build.rs sets the optimisation of our C++ itself.
QUICK_BUILD = {"CARGO_PROFILE_RELEASE_OPT_LEVEL": "0"}

SCRIPT_SPEC = """name = "script"
[python]
script = "tiny.py"
[training]
epochs = 1
global_batch = 8
data_shards = 2
[checkpoints]
folder = "checkpoints"
"""

CLIENT = """import convoy
print(convoy.run("script.toml", workers=2).wait().id)
"""


def documented(beginning):
    return sandbox.documented("how-to/install.md", beginning)


def package(pattern):
    """The package that was just built. The folder may hold others, of earlier builds."""
    found = Path(os.environ["CONVOY_DIST_DIR"]).glob(pattern)
    return max(found, key=lambda path: path.stat().st_mtime)


class Packages(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        # The final weights of the job, for each test that has trained it.
        cls.weights = {}

    def setUp(self):
        temporary = tempfile.TemporaryDirectory(prefix="convoy-packages-")
        self.addCleanup(temporary.cleanup)
        self.path = Path(temporary.name).resolve()
        self.path.chmod(0o755)
        self.home = sandbox.write_job(self.path / "home", epochs=1)
        # What precedes each command.
        self.prefix = []
        self.environment = {
            name: value for name, value in os.environ.items() if REGISTRY_VARIABLE.fullmatch(name)
        }
        self.environment.update(HOME=str(self.home), PATH=SYSTEM_PATH)
        (self.home / ".config").mkdir()
        for name in (".pip", ".config/pip"):
            if (Path.home() / name).exists():
                (self.home / name).symlink_to(Path.home() / name)

    def test_wheel_trains_a_job_and_its_client_trains_a_script(self):
        wheel = shutil.copy(package("*.whl"), self.home)
        venv = self.activate_new_venv()
        self.shell(documented("pip install convoy_train"))
        client = self.shell("python -c 'import convoy; print(convoy.__file__)'")
        self.assertTrue(Path(client).is_relative_to(venv), client)

        torch = self.link_torch_into(venv)
        self.shell(f"pip install --no-index '{wheel}[torch]'")
        self.assert_trains(venv / "bin", torch)

        shutil.copy(ROOT / "tests/harness/python/tiny.py", self.home)
        (self.home / "script.toml").write_text(SCRIPT_SPEC)
        job = self.shell(f"python -c {shlex.quote(CLIENT)}")
        self.assert_audit_passes(job, samples=80)

    def test_deb_downloads_libtorch_and_trains_as_the_user_of_the_agent(self):
        shutil.copy(package("*.deb"), self.home)
        self.enter_private_system()
        self.shell(documented("apt-get install -y --no-install-recommends"))
        self.assertEqual(self.shell("dpkg --search /usr/bin/convoy").split(":")[0], "convoy-train")
        self.shell(documented("convoy setup --system"))

        self.shell("chown -R convoy-agent: .")
        self.prefix += ["setpriv", "--reuid=convoy-agent", "--regid=convoy-agent", "--clear-groups"]
        self.assert_trains(Path("/usr/bin"), Path("/usr/local/share/convoy"))

    def test_pip_builds_the_last_commit_from_git_and_it_trains(self):
        venv = self.activate_new_venv()
        self.add_rust()
        # Where `convoy setup` would put it. The build finds it there too.
        libtorch = Path(os.environ["CONVOY_LIBTORCH"]).resolve()
        download = self.home / ".local/share/convoy/libtorch-2.11.0"
        download.mkdir(parents=True)
        (download / "torch").symlink_to(libtorch)
        # The repository may belong to another user than root.
        self.shell("git config --global safe.directory '*'")

        commit = self.shell(f"git -C {shlex.quote(str(ROOT))} rev-parse HEAD")
        self.environment.update(QUICK_BUILD)
        self.shell(f"pip install git+{ROOT.as_uri()}@{commit}")
        self.assertIn(f"commit {commit[:10]}", self.shell("convoy --version"))
        self.assert_trains(venv / "bin", libtorch)

    def shell(self, line):
        """Runs a line that must succeed in the home folder, and returns its standard output."""
        ended = subprocess.run(
            [*self.prefix, "sh", "-c", line],
            cwd=self.home,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
            check=False,
        )
        self.assertEqual(ended.returncode, 0, f"{line}:\n{ended.stdout}{ended.stderr}")
        return ended.stdout.strip()

    def activate_new_venv(self):
        venv = self.path / "venv"
        self.shell(shlex.join([sys.executable, "-m", "venv", str(venv)]))
        self.environment.update(VIRTUAL_ENV=str(venv), PATH=f"{venv}/bin:{SYSTEM_PATH}")
        return venv

    def link_torch_into(self, venv):
        """Saves the download of several GB. Returns the real folder of torch."""
        (site_packages,) = venv.glob("lib/python3*/site-packages")
        for entry in Path(os.environ["CONVOY_TORCH_PACKAGES"]).resolve().iterdir():
            if not (site_packages / entry.name).exists():
                (site_packages / entry.name).symlink_to(entry)
        return (site_packages / "torch").resolve()

    def add_rust(self):
        """Shares this user's toolchain and downloaded crates, which the new home folder lacks."""
        for name, default in {"CARGO_HOME": ".cargo", "RUSTUP_HOME": ".rustup"}.items():
            self.environment[name] = os.environ.get(name, str(Path.home() / default))
        self.environment["PATH"] += f":{Path(shutil.which('cargo')).parent}"

    def enter_private_system(self):
        """Runs all further commands in the namespace of private_system.sh."""
        layers = self.path / "layers"
        layers.mkdir()
        script = Path(__file__).with_name("private_system.sh")
        holder = subprocess.Popen(
            ["unshare", "--mount", "sh", script, layers, ROOT],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        self.addCleanup(holder.communicate)
        self.assertEqual(holder.stdout.readline(), "ready\n", "the mounts failed")
        self.prefix = ["nsenter", f"--mount=/proc/{holder.pid}/ns/mnt"]
        self.prefix += ["env", f"--chdir={self.home}"]

    def assert_trains(self, programs, libtorch):
        """The programs in one folder train with the libtorch in the other, to the same weights."""
        for name in ("convoy", "convoy-agent", "convoy-coordinator", "convoy-worker"):
            self.assertEqual(self.shell(f"command -v {name}"), str(programs / name))
        self.assertIn(f" is in {libtorch}", self.shell("convoy setup"))

        self.shell("convoy run job.toml --workers 2 --summary summary.json")
        summary = json.loads((self.home / "summary.json").read_text())
        self.assertEqual(summary["outcome"], "finished", summary)
        self.assertEqual(summary["workers"], 2, summary)
        self.assert_audit_passes(summary["job"], samples=2400)

        self.assertRegex(summary["weights_sha256"], "^[0-9a-f]{64}$")
        self.weights[self.id()] = summary["weights_sha256"]
        self.assertEqual(len(set(self.weights.values())), 1, self.weights)

    def assert_audit_passes(self, job, samples):
        audit = self.shell(f"convoy audit {job} --work-dir .convoy")
        self.assertIn(f"exactly once: each of {samples:,} samples", audit)


if __name__ == "__main__":
    unittest.main()
