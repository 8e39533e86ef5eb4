"""Uses the client with nothing but the standard library. The working directory has tiny.toml."""

import json
import os
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import TestCase

import convoy
from convoy._settings import set_flags

ENDLESS = {"training.epochs": 100_000}
raises = TestCase().assertRaisesRegex


def until(events, kind):
    """Consumes `events` up to the next one of this kind, and returns them."""
    seen = []
    for event in events:
        seen.append(event)
        if event["kind"] == kind:
            return seen
    raise AssertionError(f"no {kind} in {seen}")


def control(job, events):
    """Pauses, resumes, shrinks and cancels a job that trains on two workers."""
    job.pause()
    seen = until(events, "job-paused")
    while job.status["state"] != "paused":
        pass
    with raises(TimeoutError, job.id):
        job.wait(0.05)
    job.resume()
    job.scale(1)
    seen += until(events, "job-changed")
    assert job.status["workers_wanted"] == 1
    with raises(convoy.ConvoyError, "beyond the limits of its spec"):
        job.scale((1, 3))
    job.cancel()
    seen += events
    with raises(convoy.JobFailed, "cancelled: requested with `convoy cancel`"):
        job.wait()
    job.cancel()
    return seen


def check_finished(job):
    assert job.wait() is job
    assert [row["step"] for row in job.metrics()] == list(range(1, 21))
    assert job.results()["test/accuracy"] == job.status["test_accuracy"]
    assert job.download("model.safetensors").stat().st_size > 0
    with raises(convoy.ConvoyError, "model.safetensors"):
        job.download("model.safetensors")
    assert job.logs(worker=0).splitlines()[-1:] == job.logs(worker=0, tail=1).splitlines() != []
    assert ">finished<" in job._repr_html_()


def cluster():
    with raises(convoy.ConvoyError, "(?s)learning_rat.*learning_rate"):
        convoy.submit("tiny.toml", workers=1, set={"optimizer.learning_rat": 0.1})
    job = convoy.submit("tiny.toml", workers=(1, 2), set=ENDLESS)
    with raises(convoy.ConvoyError, "^there is no job tiny-9\n  hint: .* tiny-1") as unknown:
        convoy.job("tiny-9")
    assert unknown.exception.code == "unknown-job"
    events = job.events()
    seen = until(events, "evaluated")
    assert seen[0]["kind"] == "job-submitted"
    assert [node["node"] for node in convoy.nodes()] == ["node-1"]
    assert [row["job"] for row in convoy.jobs()] == [job.id]

    os.kill(int(os.environ["LEADER_PID"]), signal.SIGKILL)
    seen += control(convoy.job(job.id), events)
    assert seen == list(job.events())[: len(seen)], "each event once, and in order"
    assert "job-cancelled" in [event["kind"] for event in seen]

    check_finished(convoy.submit(Path("tiny.toml"), workers=1))
    assert (len(convoy.jobs()), len(convoy.jobs(all=True))) == (0, 2)

    # Python must exit cleanly while it follows a job. No node fits this one.
    global unfinished
    unfinished = convoy.submit("tiny.toml", workers=1, options=["--require=gpu=none"]).events()
    next(unfinished)


def local():
    with raises(convoy.ConvoyError, "missing.toml"):
        convoy.run("missing.toml", workers=1)
    with raises(TypeError, "data.mean"):
        convoy.run("tiny.toml", workers=1, set={"data.mean": [None]})
    text = "a \"b\" 'c' \\ \n \x7f é 🙂 "
    settings = {
        "env": {"A": text, "B": "1"},
        "env.C": "true",
        "checkpoints.folder": Path("7"),
        "data.mean": (1e-05,),
        "optimizer.nesterov": None,
    }
    assert set_flags({"a": "1", "b": 1, "c": 1.0, "d": True, "e": ""}) == [
        '--set=a="1"',
        "--set=b=1",
        "--set=c=1.0",
        "--set=d=true",
        '--set=e=""',
    ]
    with ThreadPoolExecutor() as pool:
        short, endless = pool.map(
            lambda arguments: convoy.run("tiny.toml", **arguments),
            [{"workers": 1, "set": settings}, {"workers": 2, "set": ENDLESS}],
        )
    try:
        events = endless.events()
        seen = until(events, "evaluated")
        assert Path(".convoy", endless.id, "coordinator/.address.json").stat().st_mode & 0o077 == 0
        assert "worker 1: " in endless.logs()

        # Jupyter interrupts the whole process group.
        os.setpgid(0, 0)
        threading.Timer(0.05, os.killpg, (os.getpid(), signal.SIGINT)).start()
        with raises(KeyboardInterrupt, ""):
            endless.wait()
        subprocess.run(
            ["convoy", "pause", endless.id, "--work-dir=.convoy", "--reason=<b>&"], check=True
        )
        assert "&lt;b&gt;&amp;" in endless._repr_html_()
        endless.resume()
        seen += until(events, "job-resumed") + control(endless, events)
    finally:
        endless.cancel()
    # A run is archived when its job ends, so only a follower may see the later exits of its
    # workers.
    assert until(seen, "job-cancelled") == until(list(endless.events()), "job-cancelled")
    with raises(convoy.ConvoyError, "job .* is not running in"):
        endless.resume()

    check_finished(short)
    spec = json.loads(Path(".convoy", short.id, "spec.json").read_text())
    assert spec["env"] == {"A": text, "B": "1", "C": "true"}, spec
    assert (
        Path(spec["checkpoints"]["folder"]).name == "7"
        and spec["data"]["mean"] == [1e-05]
        and not spec["optimizer"].get("nesterov")
    ), spec
    assert sorted(row["job"] for row in convoy.jobs(work_dir=".convoy")) == ["tiny-1", "tiny-2"]


def stopped():
    def start(*options):
        job = convoy.run(
            "tiny.toml", workers=1, set=ENDLESS, options=["--cluster-key=key", *options]
        )
        events = job.events()
        until(events, "checkpoint-saved")
        return job, events

    Path("key").touch(0o600)
    Path("key").write_text(os.urandom(32).hex())
    job, events = start()
    assert job.metrics() and job.download(".").is_file()
    job._process._process.terminate()
    list(events)
    with raises(convoy.JobFailed, job.id):
        job.wait()
    with raises(convoy.ConvoyError, f"--resume={job.id}"):
        job.resume()

    resumed, events = start(f"--resume={job.id}")
    assert resumed.id == job.id
    resumed._process._process.kill()
    with raises(convoy.JobFailed, "killed by signal 9"):
        resumed.wait()
    events.close()
    with raises(convoy.ConvoyError, "job .* is not running in"):
        resumed.pause()

    job, events = start()
    events.close()
    worker = job.status["workers"][0]["pid"]
    agent = Path(f"/proc/{worker}/stat").read_text().rpartition(")")[2].split()[1]
    os.kill(int(agent), signal.SIGKILL)
    with raises(convoy.JobFailed, "agent.*SIGKILL"):
        job.wait()


def command():
    job = convoy.execute(["sh", "-c", "echo saved > result.txt; echo printed"]).wait()
    assert job.logs().strip() == "printed"
    assert (job.download_files("files") / "result.txt").read_text() == "saved\n"


globals()[sys.argv[1]]()
assert "torch" not in sys.modules
