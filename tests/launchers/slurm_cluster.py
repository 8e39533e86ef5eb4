"""A real Slurm whose nodes are network namespaces with host names of their own. They share the file
system.
"""

import contextlib
import os
import signal
import socket

from sandbox import attempt, eventually, folder, run, set_up_network, start

NODES = {f"n{number}": f"10.77.0.{number}" for number in (1, 2, 3)}
HEAD = "10.77.0.254"

SETTINGS = {
    "ClusterName": "test",
    "SlurmctldHost": "head",
    "SlurmUser": "root",
    "SlurmdPidFile": "/run/slurmd-%n.pid",
    "MailProg": "/bin/true",
    "MpiDefault": "none",
    # Nothing that needs cgroups.
    "ProctrackType": "proctrack/linuxproc",
    "TaskPlugin": "task/affinity",
    "SelectType": "select/cons_tres",
    "SelectTypeParameters": "CR_CPU_Memory",
    "DefMemPerCPU": "1000",
    "GresTypes": "gpu",
    "SlurmdParameters": "config_overrides",
    "ReturnToService": "2",
    # By default a lost node takes 300 s to be noticed, and a requeued job waits for 120 s.
    "SlurmdTimeout": "15",
    "MessageTimeout": "3",
    "AuthInfo": "cred_expire=10",
    "SchedulerParameters": "sched_interval=2",
    "NodeName": "n[1-3] CPUs=32 RealMemory=200000 Gres=gpu:4",
    "PartitionName": "main Nodes=ALL Default=YES",
}


def set_up():
    home = folder("slurm")
    socket.sethostname("head")
    # Other names fail at once, and c10d finds those of its IPv4-mapped peers, so that torchrun
    # waits for no name server.
    mapped = {f"{node}.mapped": f"::ffff:{address}" for node, address in NODES.items()}
    set_up_network({"head": HEAD, **NODES, **mapped}, "switch", HEAD, "127.0.0.1")
    places = {"StateSaveLocation": folder("slurm/state"), "SlurmdSpoolDir": home / "spool-%n"}
    (home / "slurm.conf").write_text(
        "".join(f"{key}={value}\n" for key, value in {**SETTINGS, **places}.items())
    )
    # Slurm schedules these GPUs but does not announce them to tasks, which so train on CPUs.
    run("for index in 0 1 2 3; do mknod /run/gpu$index c 1 3; done")
    (home / "gres.conf").write_text("Name=gpu File=/run/gpu[0-3] Flags=no_gpu_env\n")
    os.environ["HF_HUB_OFFLINE"] = "1"
    os.environ["SLURM_CONF"] = str(home / "slurm.conf")
    run("mkdir /run/munge && mungekey --keyfile /run/munge/key")
    run("munged --key-file /run/munge/key --seed-file /run/munge/seed --log-file /run/munge/log")
    start("slurmctld -D", home / "slurmctld.log")
    for node, address in NODES.items():
        run(
            f"ip netns add {node} && ip link add {node} master switch up type veth peer name eth0 "
            f"netns {node}"
        )
        run(
            f"ip -n {node} address add {address}/24 dev eth0 && ip -n {node} link set eth0 up && ip"
            f" -n {node} link set lo up"
        )
    boot_nodes()


@contextlib.contextmanager
def second_network(name):
    """Gives each node another interface."""
    # On the same bridge, it would answer ARP requests for eth0, and leave stale entries when it is
    # deleted.
    bridge = f"switch-{name}"
    run(f"ip link add {bridge} up type bridge")
    for node, address in NODES.items():
        run(f"ip link add {node}-{name} master {bridge} up type veth peer name {name} netns {node}")
        run(
            f"ip -n {node} address add {address.replace('.77.', '.78.')}/24 dev {name} && ip -n "
            f"{node} link set {name} up"
        )
    try:
        yield
    finally:
        for node in NODES:
            run(f"ip link delete {node}-{name}")
        run(f"ip link delete {bridge}")


def boot_nodes():
    """Starts those that don't run, and waits until all are idle."""
    for node in NODES:
        if not processes(node):
            run(f"ip link set {node} up")
            folder(f"slurm/spool-{node}")
            start(
                f"nsenter --net=/run/netns/{node} unshare --uts sh -c 'hostname {node}; exec slurmd"
                " -D -b'",
                folder("slurm") / f"{node}.log",
            )
    eventually(
        "all nodes are idle",
        lambda: attempt("sinfo -h -t idle -o %D").stdout.strip() == str(len(NODES)),
        lambda: run("sinfo -R"),
    )


def processes(node):
    return [int(pid) for pid in run(f"ip netns pids {node}").split()]


def kill_node(node):
    """As a power failure does: nobody is told."""
    run(f"ip link set {node} down")
    while pids := processes(node):
        for pid in pids:
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                pass
