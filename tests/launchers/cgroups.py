"""Cgroups for the kubelet, in v1 or v2, which it sees as the root of each hierarchy."""

import contextlib
import os
import shlex
from pathlib import Path

from sandbox import attempt, eventually, run

MOUNT = Path("/sys/fs/cgroup")
# What the kubelet needs in cgroup v2.
CONTROLLERS = {"cpu", "memory", "pids"}
# Without this one it logs errors, but runs pods.
OPTIONAL_CONTROLLERS = {"cpuset"}
NEW_NAMESPACE = ["unshare", "--cgroup"]


def is_v2():
    """False also where an unused v2 hierarchy is mounted beside those of v1."""
    return (MOUNT / "cgroup.controllers").exists()


def own_paths():
    """The cgroup of this process, by the controllers of its hierarchy. In v2 these are empty."""
    entries = (line.split(":", 2) for line in Path("/proc/self/cgroup").read_text().splitlines())
    return {controllers: path.lstrip("/") for _, controllers, path in entries}


def v1_mounts():
    return {names: MOUNT / names.removeprefix("name=") for names in own_paths() if names}


def namespace():
    """Makes new cgroups for the duration of a `with`.

    Its value is the beginning of a command, which runs the rest in a namespace of these cgroups.
    """
    return namespace_v2() if is_v2() else namespace_v1()


def mount_sysfs():
    """Inside the namespace, replaces /sys with one that shows only its own cgroups and network."""
    # The new /sys no longer shows which version this machine has.
    had_v2 = is_v2()
    run("mount -t sysfs none /sys")
    if had_v2:
        run(f"mount -t cgroup2 none {MOUNT}")
        set_subtree_control(MOUNT, "+", useful_controllers(MOUNT))
        return
    run(f"mount -t tmpfs none {MOUNT}")
    for controllers, path in v1_mounts().items():
        path.mkdir()
        run(f"mount -t cgroup -o {controllers.replace('name=', 'none,name=')} none {path}")


@contextlib.contextmanager
def namespace_v1():
    """The new cgroups are below those of this process, so that its limits hold."""
    with contextlib.ExitStack() as stack:
        groups = []
        for controllers, mount in v1_mounts().items():
            parent = mount / own_paths()[controllers]
            group = stack.enter_context(child(parent, "kubernetes"))
            for name in ("cpuset.cpus", "cpuset.mems"):
                if (group / name).exists():
                    (group / name).write_text((parent / name).read_text())
            groups.append(group)
        yield [*join_command(groups), *NEW_NAMESPACE]


@contextlib.contextmanager
def namespace_v2():
    parent = nearest_with_controllers()
    with controllers_for_children(parent), child(parent, "kubernetes") as group:
        # The root of the namespace will have controllers for its children, and so no process.
        leaf = group / "test"
        leaf.mkdir()
        yield [*join_command([group]), *NEW_NAMESPACE, *join_command([leaf])]


def nearest_with_controllers():
    """Prefers the cgroup of this process, so that its limits hold."""
    own = Path(own_paths()[""])
    for path in (own, *own.parents):
        available = read_words(MOUNT / path / "cgroup.controllers")
        if CONTROLLERS <= available:
            return MOUNT / path
    missing = ", ".join(sorted(CONTROLLERS - available))
    raise AssertionError(f"{MOUNT} lacks the controllers {missing}: delegate them to it")


def useful_controllers(group):
    return (CONTROLLERS | OPTIONAL_CONTROLLERS) & read_words(group / "cgroup.controllers")


@contextlib.contextmanager
def controllers_for_children(group):
    """Enables them, and afterwards restores `group`.

    Only the machine's root may then have processes of its own (cgroups(7)). Those of any other
    cgroup, such as a container's, run in a child meanwhile, under the same limits.
    """
    missing = useful_controllers(group) - read_words(group / "cgroup.subtree_control")
    is_machine_root = not (group / "cgroup.type").exists()
    with contextlib.ExitStack() as stack:
        if missing and not is_machine_root:
            others = stack.enter_context(child(group, "others"))
            stack.callback(move_processes, others, group)
            move_processes(group, others)
        if missing:
            set_subtree_control(group, "+", missing)
            stack.callback(set_subtree_control, group, "-", missing)
        yield


@contextlib.contextmanager
def child(parent, name):
    """A new cgroup, which is removed with all below it once their processes have ended."""
    group = parent / f"convoy-{os.getpid()}-{name}"
    group.mkdir()
    try:
        yield group
    finally:
        remove = f"find {shlex.quote(str(group))} -depth -type d -delete"
        eventually(f"{group} is empty", lambda: attempt(remove).returncode == 0)


def move_processes(source, destination):
    def is_empty():
        pids = read_words(source / "cgroup.procs")
        for pid in pids:
            with contextlib.suppress(ProcessLookupError):
                (destination / "cgroup.procs").write_text(pid)
        return not pids

    # They may start others meanwhile.
    eventually(f"all processes have left {source}", is_empty)


def join_command(groups):
    """The beginning of a command that runs the rest in `groups`."""
    steps = [f"echo $$ > {shlex.quote(str(group / 'cgroup.procs'))}" for group in groups]
    return ["sh", "-c", " && ".join([*steps, 'exec "$@"']), "sh"]


def set_subtree_control(group, sign, controllers):
    (group / "cgroup.subtree_control").write_text(" ".join(sign + name for name in controllers))


def read_words(path):
    return set(path.read_text().split())
