"""A real Kubernetes of one node with pods, services, DNS and local volumes."""

import json
import os
import resource
import secrets
import socket
from pathlib import Path

import cgroups
from sandbox import attempt, eventually, folder, run, set_up_network, start

NODE = "10.78.0.1"
PODS = "10.78.0.0/24"
SERVICES = "10.79.0.0/24"
PAUSE = "localhost/pause:1"

# The kubelet would set these for the whole machine, so it is shown plain files with the values that
# it wants.
SYSCTLS = {
    "vm/overcommit_memory": 1,
    "vm/panic_on_oom": 0,
    "kernel/panic": 10,
    "kernel/panic_on_oops": 1,
    "kernel/keys/root_maxkeys": 1_000_000,
    "kernel/keys/root_maxbytes": 25_000_000,
}


def set_up():
    home = folder("kubernetes")
    os.environ["PATH"] = os.environ["CONVOY_KUBERNETES_TOOLS"] + os.pathsep + os.environ["PATH"]
    # Nothing of the user's own clusters is read or written.
    os.environ.update(HOME=str(home), KUBECONFIG=str(home / "kubeconfig"))
    socket.sethostname("node1")
    set_up_network({"node1": NODE}, "cni0", NODE, NODE)
    run(f"ip route add {SERVICES} dev cni0")
    isolate_host()
    start_control_plane(home)
    start_node(home)
    eventually(
        "the node is ready",
        lambda: (
            attempt("kubectl wait --for=condition=Ready node/node1 --timeout=1s").returncode == 0
        ),
    )
    eventually(
        "pods can be made", lambda: attempt("kubectl get serviceaccount default").returncode == 0
    )
    run(
        "kubectl label namespace default pod-security.kubernetes.io/enforce=restricted "
        "pod-security.kubernetes.io/warn=restricted"
    )


def isolate_host():
    cgroups.mount_sysfs()
    for name in ("lib", "log"):
        run(f"mount --bind {folder('kubernetes/var/' + name)} /var/{name}")
    for name, value in SYSCTLS.items():
        plain = Path("/run", name.replace("/", "."))
        plain.write_text(f"{value}\n")
        run(f"mount --bind {plain} /proc/sys/{name}")
    # Only within this mount namespace.
    run("mount --make-rshared /")


def daemon(home, program, flags):
    start(
        " ".join([program, *(f"--{name}={value}" for name, value in flags.items())]),
        home / f"{program}.log",
    )


def start_control_plane(home):
    """One certificate and one token serve all components."""
    key, certificate, token, config = (
        home / "key.pem",
        home / "certificate.pem",
        secrets.token_hex(16),
        os.environ["KUBECONFIG"],
    )
    names = f"subjectAltName=IP:{NODE},IP:{SERVICES.replace('0/24', '1')}"
    run(
        f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=test-authority -keyout {home}/ca.key "
        f"-out {home}/ca.pem"
    )
    signed = f"-CA {home}/ca.pem -CAkey {home}/ca.key -addext basicConstraints=CA:false"
    run(
        f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=kubernetes -addext {names} {signed} "
        f"-keyout {key} -out {certificate}"
    )
    (home / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    run(
        f"kubectl config set-cluster test --server=https://{NODE}:6443 "
        f"--certificate-authority={home}/ca.pem"
    )
    run(f"kubectl config set-credentials admin --token={token}")
    run(
        "kubectl config set-context test --cluster=test --user=admin && kubectl config use-context "
        "test"
    )
    daemon(home, "etcd", {"data-dir": home / "etcd", "unsafe-no-fsync": "true"})
    api = {
        "etcd-servers": "http://127.0.0.1:2379",
        "advertise-address": NODE,
        "bind-address": NODE,
        "service-cluster-ip-range": SERVICES,
    }
    tls = {
        "tls-cert-file": certificate,
        "tls-private-key-file": key,
        "kubelet-client-certificate": certificate,
        "kubelet-client-key": key,
    }
    accounts = {
        "service-account-issuer": "test",
        "service-account-key-file": key,
        "service-account-signing-key-file": key,
    }
    daemon(
        home,
        "kube-apiserver",
        {
            **api,
            **tls,
            **accounts,
            "token-auth-file": home / "tokens",
            "authorization-mode": "RBAC",
        },
    )
    eventually(
        "the API server answers",
        lambda: attempt("kubectl get --raw /readyz").returncode == 0,
        (home / "kube-apiserver.log").read_text,
    )
    alone = {"kubeconfig": config, "leader-elect": "false", "secure-port": 0}
    daemon(home, "kube-scheduler", alone)
    controllers = {
        "root-ca-file": home / "ca.pem",
        "service-account-private-key-file": key,
        "flex-volume-plugin-dir": "/var/lib/plugins",
    }
    daemon(home, "kube-controller-manager", {**alone, **controllers})


def start_node(home):
    config = os.environ["KUBECONFIG"]
    bridge = {
        "type": "bridge",
        "bridge": "cni0",
        "isDefaultGateway": True,
        "hairpinMode": True,
        "ipam": {"type": "host-local", "subnet": PODS},
    }
    (folder("kubernetes/cni") / "pods.conflist").write_text(
        json.dumps({"cniVersion": "0.4.0", "name": "pods", "plugins": [bridge]})
    )
    # Root may lack the right to lower OOM scores and to raise limits.
    runtime = (
        f'sandbox_image = "{PAUSE}"\nrestrict_oom_score_adj = true\ndisable_apparmor = true\ncni = '
        f'{{bin_dir = "/usr/lib/cni", conf_dir = "{home}/cni"}}'
    )
    general = 'version = 2\ndisabled_plugins = ["io.containerd.internal.v1.opt"]'
    (home / "containerd.toml").write_text(
        f'{general}\n[plugins."io.containerd.grpc.v1.cri"]\n{runtime}\n'
    )
    daemon(home, "containerd", {"config": home / "containerd.toml"})
    kubelet = {
        "apiVersion": "kubelet.config.k8s.io/v1beta1",
        "kind": "KubeletConfiguration",
        "containerRuntimeEndpoint": "unix:///run/containerd/containerd.sock",
        "authentication": {"x509": {"clientCAFile": f"{home}/ca.pem"}},
        "authorization": {"mode": "AlwaysAllow"},
        "cgroupDriver": "cgroupfs",
        "failSwapOn": False,
        "protectKernelDefaults": True,
        "oomScoreAdj": 0,
        "maxOpenFiles": resource.getrlimit(resource.RLIMIT_NOFILE)[1],
        "volumePluginDir": "/var/lib/plugins",
        "imageGCHighThresholdPercent": 100,
        "evictionHard": {"memory.available": "100Mi"},
        "clusterDNS": [NODE],
        "clusterDomain": "cluster.local",
    }
    (home / "kubelet.json").write_text(json.dumps(kubelet))
    daemon(
        home, "kubelet", {"kubeconfig": config, "config": home / "kubelet.json", "node-ip": NODE}
    )
    daemon(
        home,
        "kube-proxy",
        {
            "kubeconfig": config,
            "cluster-cidr": PODS,
            "conntrack-max-per-core": 0,
            "oom-score-adj": 0,
        },
    )
    (home / "Corefile").write_text(
        f".:53 {{\nbind {NODE}\nkubernetes cluster.local {{\nkubeconfig {config} test\n}}\n}}\n"
    )
    daemon(home, "coredns", {"conf": home / "Corefile"})
    eventually("containerd answers", lambda: attempt("ctr version").returncode == 0)
    import_pause_image(folder("kubernetes/pause"))


def import_pause_image(path):
    """Nothing can be pulled, so busybox keeps the namespaces of a pod."""
    digest = run("tar -C /bin -chf layer.tar busybox && sha256sum layer.tar", cwd=path).split()[0]
    root = {"type": "layers", "diff_ids": [f"sha256:{digest}"]}
    (path / "config.json").write_text(
        json.dumps(
            {
                "architecture": "amd64",
                "os": "linux",
                "config": {"Cmd": ["/busybox", "sleep", "1000d"]},
                "rootfs": root,
            }
        )
    )
    (path / "manifest.json").write_text(
        json.dumps([{"Config": "config.json", "RepoTags": [PAUSE], "Layers": ["layer.tar"]}])
    )
    run("tar -c manifest.json config.json layer.tar | ctr -n k8s.io images import -", cwd=path)


def apply(*objects):
    run(
        "kubectl apply -f -",
        input=json.dumps({"apiVersion": "v1", "kind": "List", "items": objects}),
    )


def get(what):
    return json.loads(run(f"kubectl get {what} -o json"))


def add_volume(claim, mode="ReadWriteOnce"):
    """Makes an empty volume for the claim of this name, and returns its folder."""
    name = f"volume-{secrets.token_hex(4)}"
    path = folder(f"kubernetes/volumes/{name}")
    here = {
        "required": {
            "nodeSelectorTerms": [
                {"matchExpressions": [{"key": "kubernetes.io/hostname", "operator": "Exists"}]}
            ]
        }
    }
    spec = {
        "capacity": {"storage": "100Gi"},
        "accessModes": [mode],
        "local": {"path": str(path)},
        "nodeAffinity": here,
    }
    apply(
        {
            "apiVersion": "v1",
            "kind": "PersistentVolume",
            "metadata": {"name": name},
            "spec": {**spec, "claimRef": {"namespace": "default", "name": claim}},
        }
    )
    return path
