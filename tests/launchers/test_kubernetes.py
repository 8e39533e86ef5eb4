"""The manual's commands on a real Kubernetes; `cargo xtask test --long kubernetes` runs this."""

import json
import os
import re
import sys
import unittest
from pathlib import Path

import cgroups
import kubernetes_cluster
import package_mirror
import sandbox
from kubernetes_cluster import add_volume, apply, get
from sandbox import ROOT, attempt, folder, run, start, weights, write_job

# Long enough for all that a test does to it.
CHART_EPOCHS = 200
JOB_EPOCHS = 240
RECOVERY_EPOCHS = 40
# The image has no CUDA, and comes from no registry.
ON_CPUS = " --set agents.gpus=0,image.repository=convoy"
EVERYTHING = (
    "ingress.enabled=true,ingress.host=convoy.example,tls.siteSecret=site,"
    "agents.hostNetwork=true,agents.rdma.resource=rdma/hca"
)
MONITORS = "serviceMonitor.enabled=true,serviceMonitor.tokenSecret=tokens"
SCRIPT_SPEC = """name = "script"
python.script = "train.py"
packages.file = "requirements.txt"
training = { epochs = 1, global_batch = 16, data_shards = 4 }
checkpoints.folder = "checkpoints"
"""


def documented(beginning):
    return sandbox.documented("how-to/run-on-kubernetes.md", beginning)


def recovery_command(beginning):
    return sandbox.documented("how-to/back-up-and-recover.md", beginning)


def state():
    pods = run("kubectl get pods -o name").split()
    logs = [f"--- {pod}\n{attempt(f'kubectl logs --tail=25 {pod}').stdout}" for pod in pods]
    return "\n".join([run("kubectl get pods -o wide; kubectl get events | tail -20"), *logs])


def eventually(what, look):
    return sandbox.eventually(what, look, state)


def log_of(pod):
    return attempt(f"kubectl logs {pod}").stdout


def wait_until_ready(*sets):
    for name in sets:
        eventually(
            f"{name} is rolled out",
            lambda name=name: (
                attempt(f"kubectl rollout status statefulset/{name} --timeout=5s").returncode == 0
            ),
        )


def add_claim(name):
    """Makes a claim that pods can share, and returns the folder of its volume."""
    spec = {"accessModes": ["ReadWriteMany"], "resources": {"requests": {"storage": "1Gi"}}}
    apply(
        {
            "apiVersion": "v1",
            "kind": "PersistentVolumeClaim",
            "metadata": {"name": name},
            "spec": spec,
        }
    )
    return add_volume(name, "ReadWriteMany")


def admitted_pod(manifests):
    """The pod of the one workload in `manifests`, as the API server would store it."""
    spec = json.loads(
        run(
            "kubectl create --dry-run=client -f - -o jsonpath={.spec.template.spec}",
            input=manifests,
        )
    )
    # A StatefulSet adds this one.
    spec["volumes"].append({"name": "data", "emptyDir": {}})
    pod = {"apiVersion": "v1", "kind": "Pod", "metadata": {"name": "checked"}, "spec": spec}
    return json.loads(run("kubectl create --dry-run=server -f - -o json", input=json.dumps(pod)))


class Client:
    """`convoy` outside the cluster, behind a forwarded port, which ends with the pod that it leads
    to.
    """

    def __init__(self, path):
        self.path, self.forward = path, None

    def attempt(self, line):
        if self.forward is None or self.forward.poll() is not None:
            log = self.path / "forward.log"
            log.write_text("")
            self.forward = start(documented("kubectl port-forward").rstrip(" &"), log)
            eventually(
                "the port is forwarded",
                lambda: "Forwarding" in log.read_text() or self.forward.poll() is not None,
            )
        return attempt(line, cwd=self.path, env={**os.environ, "XDG_CONFIG_HOME": str(self.path)})

    def run(self, line):
        ended = self.attempt(line)
        assert ended.returncode == 0, f"{line}: {ended.stderr}\n{state()}"
        return ended.stdout.strip()

    def shown(self, command):
        return json.loads(
            eventually(
                f"`convoy {command}` works",
                lambda: self.attempt(f"convoy {command} -o json").stdout,
            )
        )

    def trains_on(self, job, workers):
        """Waits until the job has made steps with so many workers."""

        def step():
            shown = self.shown(f"describe {job}")
            assert shown["state"] not in ("finished", "failed"), shown["reason"]
            training = [worker for worker in shown["workers"] if worker["state"] == "training"]
            return len(training) == workers and shown["progress"] and shown["progress"]["step"]

        first = eventually(f"{workers} workers train", step)
        eventually("the job goes on", lambda: (step() or 0) > first)

    def finished(self, job):
        eventually(
            "the job ends", lambda: self.shown(f"describe {job}")["state"] in ("finished", "failed")
        )
        shown = self.shown(f"describe {job}")
        assert shown["state"] == "finished", shown["reason"]
        return shown

    def close(self):
        if self.forward is not None:
            self.forward.kill()
            self.forward.wait()

    def voters(self):
        return sorted(
            one["id"]
            for one in self.shown("cluster status")["coordinators"]
            if one["standing"] == "voter"
        )


class Kubernetes(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        kubernetes_cluster.set_up()
        run(f"ctr -n k8s.io images import {os.environ['CONVOY_IMAGE']}")

    def test_chart_is_clean_and_its_schema_refuses_wrong_values(self):
        run(
            "helm lint --strict deploy/helm/convoy && helm lint --strict deploy/helm/convoy --set "
            f"{EVERYTHING},{MONITORS}",
            cwd=ROOT,
        )
        rendered = run(f"helm template checked deploy/helm/convoy --set {EVERYTHING}", cwd=ROOT)
        run("kubectl apply --dry-run=server -f -", input=rendered)
        for words in (
            '"nvidia.com/gpu":1',
            '"rdma/hca":1',
            "hostNetwork: true",
            "mountPath: /dev/shm",
        ):
            self.assertIn(words, rendered)
        for wrong in ("coordinators.replicas=2", "agents.gpu=8", "ingress.enabled=true"):
            self.assertIn(
                "schema",
                attempt(f"helm template deploy/helm/convoy --set {wrong}", cwd=ROOT).stderr,
            )

    def test_gpu_pods_are_admitted_with_requests_that_yield_to_the_values(self):
        with self.subTest("the single Job"):
            self.assertEqual(
                admitted_pod((ROOT / "deploy/kubernetes/job.yaml").read_text())["status"][
                    "qosClass"
                ],
                "Burstable",
            )
        for values, cpu, memory in (
            ("gpus=8", "16", "64Gi"),
            ("rdma.resource=rdma/hca", "2", "8Gi"),
            ("resources.limits.memory=1Gi", "2", "1Gi"),
            ("resources.requests.cpu=0", "0", "8Gi"),
        ):
            with self.subTest(values):
                pod = admitted_pod(
                    run(
                        "helm template deploy/helm/convoy -s templates/agents.yaml --set "
                        f"agents.{values}",
                        cwd=ROOT,
                    )
                )
                self.assertEqual(pod["status"]["qosClass"], "Burstable")
                requests = pod["spec"]["containers"][0]["resources"]["requests"]
                self.assertEqual((requests["cpu"], requests["memory"]), (cpu, memory))

    def test_job_outlives_deleted_pods_an_upgrade_and_scaling_and_no_second_cluster_starts(self):
        client = self.install("client", CHART_EPOCHS, ON_CPUS)
        job = client.run(documented("convoy submit"))
        client.trains_on(job, 2)

        run("kubectl delete pod convoy-agent-0 convoy-coordinator-0")
        wait_until_ready("convoy-coordinator", "convoy-agent")
        client.trains_on(job, 2)
        self.assertIn("drain", client.run(f"convoy events --job {job}"))
        run("kubectl delete pod convoy-agent-1 --force --grace-period=0")
        wait_until_ready("convoy-agent")
        client.trains_on(job, 2)

        run(
            documented("helm upgrade convoy")
            + " --set agents.replicas=3,agents.drainSeconds=50,coordinators.config='allow_chaos ="
            " false'",
            cwd=ROOT,
        )
        wait_until_ready("convoy-coordinator", "convoy-agent")
        client.trains_on(job, 3)
        run(documented("helm upgrade convoy") + " --set agents.replicas=2", cwd=ROOT)
        client.trains_on(job, 2)
        rolling = attempt(documented("helm upgrade convoy") + " --set image.tag=next", cwd=ROOT)
        self.assertIn("cannot change the image", rolling.stderr)

        # The one that created the cluster loses its volume.
        self.replace_volumes("convoy-coordinator-0")
        eventually("it is a new member of the same cluster", lambda: client.voters() == [2, 3, 4])
        client.finished(job)
        client.run(f"convoy audit {job}")
        self.assertEqual(
            client.shown(f"describe {job}")["checkpoints"][-1]["weights_sha256"],
            sandbox.reference_weights(CHART_EPOCHS),
        )

        self.replace_volumes(*(f"convoy-coordinator-{index}" for index in range(3)))
        eventually(
            "it waits for the cluster",
            lambda: "instead of creating a new one" in log_of("convoy-coordinator-0"),
        )
        self.assertNotIn("created the cluster", log_of("convoy-coordinator-0"))

    def test_cluster_recovers_from_a_backup_and_its_job_ends_with_the_same_weights(self):
        client = self.install("recovery", RECOVERY_EPOCHS, ON_CPUS + ",agents.drainSeconds=0")
        (client.path / "deploy").symlink_to(ROOT / "deploy")
        job = client.run(documented("convoy submit"))
        client.trains_on(job, 2)
        client.run(recovery_command("convoy cluster backup"))
        send = recovery_command("kubectl exec -i")
        self.assertIn("not waiting for a backup", client.attempt(send).stderr)
        eventually("a checkpoint is saved", lambda: client.shown(f"describe {job}")["checkpoints"])

        for step in (
            "helm get values",
            "helm uninstall",
            "kubectl delete secret",
            "kubectl delete pvc",
            "helm install -f",
        ):
            run(recovery_command(step), cwd=client.path)
        for index in range(3):
            add_volume(f"data-convoy-coordinator-{index}")
        eventually(
            "it waits for the backup",
            lambda: "ready for the backup" in log_of("convoy-coordinator-0"),
        )
        self.assertIn(
            "damaged",
            attempt(f"head -c 100 cluster.backup | {send.split('<')[0]}", cwd=client.path).stderr,
        )
        self.assertIn(
            "no backup on standard input", attempt(send.replace(" -i", ""), cwd=client.path).stderr
        )
        run(send, cwd=client.path)
        wait_until_ready("convoy-coordinator")
        run(recovery_command("helm upgrade -f"), cwd=client.path)
        eventually("all coordinators vote", lambda: len(client.voters()) == 3)

        run("kubectl delete pod -l app.kubernetes.io/component=coordinator")
        wait_until_ready("convoy-coordinator", "convoy-agent")
        self.assertIn("not waiting for a backup", client.attempt(send).stderr)
        self.assertEqual(
            client.finished(job)["checkpoints"][-1]["weights_sha256"],
            sandbox.reference_weights(RECOVERY_EPOCHS),
        )
        self.assertIn("job-restored", client.run(f"convoy events --job {job} -o json"))

    def test_agent_trains_with_a_driver_that_is_only_mounted(self):
        built = Path(os.environ["CONVOY_BIN_DIR"]).glob(
            "build/convoy-gpu-stand-in/*/out/libtorch/torch/lib/libtorch_cuda.so"
        )
        cuda_part, volume = max(built, key=os.path.getmtime), add_claim("driver")
        run(f"cp -r {cuda_part.parents[3]}/driver {volume}/lib64 && cp {cuda_part} {volume}")
        run(
            "kubectl patch node node1 --subresource=status -p "
            """'{"status": {"capacity": {"nvidia.com/gpu": "1"}}}'"""
        )
        agents = {
            "resources": {"requests": {"cpu": "100m", "memory": "256Mi"}},
            "volumes": [{"name": "driver", "persistentVolumeClaim": {"claimName": "driver"}}],
            "volumeMounts": [
                {"name": "driver", "mountPath": "/usr/local/nvidia"},
                {
                    "name": "driver",
                    "mountPath": f"/opt/torch/lib/{cuda_part.name}",
                    "subPath": cuda_part.name,
                },
            ],
        }
        tag = Path(os.environ["CONVOY_IMAGE"]).name.removeprefix("convoy-").removesuffix(".oci.tar")
        values = folder("values") / "gpu.json"
        values.write_text(
            json.dumps({"agents": agents, "coordinators": {"replicas": 1}, "image": {"tag": tag}})
        )
        client = self.install(
            "gpu", 1, f" -f {values} --set image.repository=convoy,agents.replicas=1,agents.gpus=1"
        )
        client.finished(client.run(documented("convoy submit")))

    def test_script_trains_with_a_python_and_packages_that_its_agent_downloads(self):
        run(f"mount --bind -o ro {os.environ['CONVOY_TORCH_PACKAGES']} {add_claim('torch')}")
        mirror = package_mirror.serve(folder("mirror"), kubernetes_cluster.NODE, "/mnt/torch")
        agents = {
            "env": [{"name": "UV_PYTHON_DOWNLOADS_JSON_URL", "value": f"{mirror}/pythons.json"}],
            "volumes": [
                {"name": "torch", "persistentVolumeClaim": {"claimName": "torch", "readOnly": True}}
            ],
            "volumeMounts": [{"name": "torch", "mountPath": "/mnt/torch", "readOnly": True}],
        }
        values = folder("values") / "packages.json"
        values.write_text(json.dumps({"agents": agents, "coordinators": {"replicas": 1}}))
        client = self.install("packages", 1, f" -f {values}{ON_CPUS},agents.replicas=1")
        project = folder("script")
        (project / "requirements.txt").write_text(f"--index-url {mirror}\ntorchlink\nscale\n")
        (project / "train.py").write_text(
            (ROOT / "tests/harness/python/tiny.py").read_text() + "\nimport scale\n"
        )
        (project / "train.toml").write_text(SCRIPT_SPEC)
        client.finished(client.run(f"convoy submit {project}/train.toml --workers 1"))

    def test_command_line_reaches_the_site_certificate_through_tls_passthrough(self):
        site, home = folder("site"), folder("kubernetes")
        signed = (
            f"-CA {home}/ca.pem -CAkey {home}/ca.key -addext basicConstraints=CA:false -addext "
            "subjectAltName=DNS:localhost"
        )
        run(
            f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=localhost {signed} -keyout "
            "key.pem -out site.pem",
            cwd=site,
        )
        run("kubectl create secret tls site --cert site.pem --key key.pem", cwd=site)
        client = self.install(
            "passthrough",
            1,
            ON_CPUS + ",agents.replicas=0,coordinators.replicas=1,tls.siteSecret=site",
        )
        token = client.run("convoy user add outside").split()[-1]
        client.run(
            f"export XDG_CONFIG_HOME={site} SSL_CERT_FILE={home}/ca.pem; convoy login "
            f"https://localhost:7700 --token {token} && convoy nodes"
        )

    def install(self, name, epochs, options):
        """Installs the chart, and returns an admin's client with a job in its folder."""
        client = Client(write_job(folder(name), epochs))
        self.addCleanup(client.close)
        self.addCleanup(
            run,
            "helm uninstall convoy --wait && kubectl delete secret,pvc -l "
            "app.kubernetes.io/instance=convoy",
        )
        for claim in [
            f"data-convoy-{kind}-{index}" for kind in ("coordinator", "agent") for index in range(3)
        ]:
            add_volume(claim)
        run(documented("helm install convoy") + options, cwd=ROOT)
        wait_until_ready("convoy-coordinator", "convoy-agent")
        token = run(documented("kubectl exec convoy")).split()[-1]
        client.run(documented("convoy login").replace("TOKEN", token))
        return client

    def replace_volumes(self, *pods):
        claims = [f"data-{pod}" for pod in pods]
        run(
            f"kubectl delete --wait=false persistentvolumeclaim {' '.join(claims)} && kubectl "
            f"delete pod {' '.join(pods)}"
        )
        for claim in claims:
            add_volume(claim)

    def test_single_job_outlives_its_first_pod_and_takes_it_back(self):
        files = write_job(add_claim("train-files"), JOB_EPOCHS)
        run(documented("head -c 32"))
        example = (ROOT / "deploy/kubernetes/job.yaml").read_text()
        on_cpus = (
            example.replace("-cuda", "-cpu")
            .replace("--gpus", "--summary=summary.json")
            .replace("nvidia.com/gpu: 1", "memory: 4Gi")
        )
        (files / "job.yaml").write_text(
            re.sub("requests: .*", "requests: {cpu: 100m, memory: 256Mi}", on_cpus)
        )
        run(documented("kubectl apply").replace("deploy/kubernetes", str(files)))

        def pod(index):
            return f"-l batch.kubernetes.io/job-completion-index={index}"

        def output(index):
            return log_of(f"--tail=-1 {pod(index)}")

        eventually("the job trains", lambda: sandbox.last_epoch(output(0)) >= 2)
        run(f"kubectl delete pod {pod(0)}")
        eventually(
            "the second pod prints", lambda: "is now showing the job's progress" in output(1)
        )
        eventually("the first pod is back", lambda: re.search("with 3 workers", output(1)))
        eventually("the Job is complete", lambda: get("job train")["status"].get("succeeded") == 3)
        self.assertEqual([run.name for run in (files / "checkpoints").iterdir()], ["job-1"])
        self.assertEqual(weights(files / "summary.json"), sandbox.reference_weights(JOB_EPOCHS))


def main():
    if sandbox.INSIDE in os.environ:
        unittest.main(warnings="ignore")
    with cgroups.namespace() as prefix:
        return sandbox.enter(["--ipc"], prefix)


if __name__ == "__main__":
    sys.exit(main())
