//! Tests that GPUs with faults, and those that other programs use, get no work.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;
use std::{env, fs};

use convoy_gpu_stand_in::{CollectiveFault, StandIn};
use harness::coordinators::Coordinators;
use harness::python::ScriptJob;
use harness::{Daemon, TestBench, binary, convoy, eventually};
use serde_json::Value;

use crate::gpus::skip_on_real_gpus;
use crate::python::on_stand_in;

/// A cluster with the node `a`.
struct GpuCluster {
    // Stops first.
    agent: Option<Daemon>,
    coordinators: Coordinators,
    stand_in: StandIn,
    bench: TestBench,
}

impl GpuCluster {
    /// `settings` are further lines of the agent's configuration.
    fn start(devices: u32, settings: &str) -> Option<Self> {
        Self::start_on(StandIn::new(), devices, settings)
    }

    fn start_on(stand_in: StandIn, devices: u32, settings: &str) -> Option<Self> {
        if skip_on_real_gpus() {
            return None;
        }
        let mut cluster = Self {
            agent: None,
            coordinators: Coordinators::start(),
            stand_in: stand_in.devices(devices),
            bench: TestBench::new(),
        };
        let endpoints = cluster.coordinators.endpoints();
        let endpoints = Vec::from_iter(endpoints.split(','));
        let config = format!(
            "node_id = 'a'\ncoordinators = {endpoints:?}\ngpus = true\nwork_dir = '.'\n{settings}"
        );
        fs::write(cluster.bench.folder.path().join("agent.toml"), config).unwrap();
        cluster.restart_agent();
        cluster.wait_for_node(&format!("{devices} of {devices} slots free"));
        Some(cluster)
    }

    fn restart_agent(&mut self) {
        self.restart_agent_with(self.stand_in.environment());
    }

    fn restart_agent_with(&mut self, variables: BTreeMap<String, OsString>) {
        self.agent = None;
        let folder = self.bench.folder.path();
        let mut agent = Command::new(binary("convoy-agent"));
        agent.args(["--config", "agent.toml"]).current_dir(folder);
        agent.envs(variables);
        agent.env_remove("CUDA_VISIBLE_DEVICES");
        self.agent = Some(Daemon::start(agent, &folder.join("agent.log")));
    }

    fn run(&self, line: &str) -> String {
        let mut command = convoy();
        command.env("CONVOY_COORDINATORS", self.coordinators.endpoints());
        command.current_dir(self.bench.folder.path());
        let output = command.args(line.split(' ')).output().unwrap();
        String::from_utf8(output.stdout).unwrap()
    }

    fn json(&self, line: &str) -> Value {
        serde_json::from_str(&self.run(&format!("{line} -o json"))).unwrap_or_default()
    }

    fn wait_for_node(&self, phrase: &str) {
        eventually(phrase, || {
            let nodes = self.json("nodes");
            let reason = nodes["nodes"][0]["reason"].as_str();
            reason.is_some_and(|reason| reason.contains(phrase))
        });
    }

    fn submit(&self, epochs: u32, workers: u32) -> String {
        let spec = self.bench.spec(epochs, |spec| spec);
        let line = format!("submit {} --workers {workers}", spec.display());
        self.run(&line).trim().to_owned()
    }

    fn wait_for_job(
        &self,
        job: &str,
        description: &str,
        condition: impl Fn(&Value) -> bool,
    ) -> Value {
        let mut found = Value::Null;
        eventually(description, || {
            found = self.json(&format!("describe {job}"));
            assert_ne!(found["state"], "failed", "{}", found["reason"]);
            condition(&found)
        });
        found
    }

    fn weights(&self, job: &str) -> Value {
        let job = self.wait_for_job(job, "the end", |job| job["state"] == "finished");
        job["checkpoints"].as_array().unwrap().last().unwrap()["weights_sha256"].clone()
    }

    /// The page of the leader, which alone has the metrics of jobs.
    fn metrics(&self) -> String {
        let leader = self.json("cluster status")["leader"].as_u64().unwrap();
        let endpoint = self.coordinators.endpoint(leader);
        let host = endpoint.trim_start_matches("http://");
        let mut stream = TcpStream::connect(host).unwrap();
        write!(stream, "GET /metrics HTTP/1.0\r\nHost: {host}\r\n\r\n").unwrap();
        let mut page = String::new();
        stream.read_to_string(&mut page).unwrap();
        page
    }
}

impl Drop for GpuCluster {
    fn drop(&mut self) {
        if let Some(agent) = self.agent.as_ref().filter(|_| std::thread::panicking()) {
            eprintln!("{}\n{}", self.run("events"), agent.last_lines());
        }
    }
}

fn has_stepped(job: &Value) -> bool {
    job["progress"]["step"]
        .as_u64()
        .is_some_and(|step| step > 0)
}

#[test]
fn fatal_xid_costs_a_gpu_but_no_bit_and_a_harmless_one_nothing() {
    const EPOCHS: u32 = 2;
    // The job stays in the middle of a step until the Xid has taken effect.
    let stand_in = StandIn::new().fail_collective_once(30, CollectiveFault::Hangs);
    let Some(cluster) = GpuCluster::start_on(stand_in, 2, "") else {
        return;
    };
    let job = cluster.submit(EPOCHS, 2);
    eventually("the step", || cluster.stand_in.collective_has_failed());
    cluster.stand_in.raise_xid(1, 31);
    cluster.stand_in.raise_xid(0, 48);
    cluster.wait_for_node("1 slot can't be used: GPU 0: Xid 48 (double-bit ECC error)");
    let weights = cluster.weights(&job);
    eventually("the events", || {
        let events = cluster.run("events");
        events.contains("because of a hardware fault on GPU 0")
            && events.contains("node a has a fault")
    });
    let withheld = r#"convoy_node_slots_withheld{node="a",reason="GPU 0: Xid 48"#;
    assert!(cluster.metrics().contains(withheld));

    // A worker in the first slot prefers GPU 0, on which it would now crash.
    cluster.stand_in.lose_device(0);
    let later = cluster.submit(EPOCHS, 1);
    assert_eq!(cluster.weights(&later), weights);
    assert_eq!(cluster.json(&format!("describe {later}"))["generation"], 1);
}

#[test]
#[ignore = "waits for several polls of the driver"]
fn long_faults_outlast_the_agent_until_an_admin_returns_the_node() {
    let check = "health_check = 'test ! -e broken || { echo the fan has stopped; exit 1; }'";
    let Some(mut cluster) = GpuCluster::start(3, check) else {
        return;
    };
    cluster.stand_in.raise_xid(0, 79);
    cluster.stand_in.set_ecc_errors(1, 2);
    cluster.stand_in.fail_row_remapping(2);
    let faults = "GPU 0: Xid 79 (fallen off the bus); GPU 1: uncorrectable ECC errors (2 since its \
                  last reset); GPU 2: row remapping failed";
    cluster.wait_for_node(faults);
    let broken = cluster.bench.folder.path().join("broken");
    fs::write(&broken, "").unwrap();
    cluster.restart_agent();
    cluster
        .wait_for_node("its health_check failed: the fan has stopped (exit code 1); GPU 0: Xid 79");
    eventually("the new agent to report the Xid", || {
        let events = cluster.run("events");
        let mut lines = events.lines();
        lines.any(|line| line.contains("has a fault: GPU 0") && line.contains("health_check"))
    });
    let doctor = cluster.run("doctor");
    assert!(doctor.contains("`convoy drain a --undo`"), "{doctor}");
    fs::remove_file(broken).unwrap();
    let returned = cluster.run("drain a --undo");
    assert!(
        returned.contains("except in slots that fail its health checks"),
        "{returned}"
    );
    cluster.wait_for_node("3 of 3 slots free");
}

#[test]
#[ignore = "waits until a GPU has been free for ten seconds"]
fn long_gpu_of_another_program_is_skipped_until_it_is_free_and_jobs_show_their_own_use() {
    let Some(cluster) = GpuCluster::start(2, "") else {
        return;
    };
    let pid = std::process::id();
    cluster.stand_in.set_processes(0, &[(pid, 9_000)]);
    cluster.stand_in.set_processes(1, &[(pid, 400)]);
    cluster.wait_for_node("1 slot can't be used: GPU 0 is in use by gpu-");
    cluster.wait_for_node(&format!("(pid {pid}, user "));

    let job = cluster.submit(100_000, 1);
    let running = cluster.wait_for_job(&job, "its use of GPUs", |job| job["gpus"].is_object());
    let environment = fs::read(format!("/proc/{}/environ", running["workers"][0]["pid"]));
    assert!(String::from_utf8_lossy(&environment.unwrap()).contains("-000000000001\0"));
    assert_eq!(running["gpus"]["utilization"], 0.75);
    assert_eq!(running["gpus"]["peak_memory_bytes"], 4_u64 << 30);
    assert!(cluster.run(&format!("describe {job}")).contains("75% busy"));
    cluster.wait_for_job(&job, "a step", has_stepped);
    let utilization = format!("convoy_job_gpu_utilization_ratio{{job=\"{job}\"}} 0.75");
    assert!(cluster.metrics().contains(&utilization));
    cluster.run(&format!("cancel {job}"));

    let mut local_run = cluster
        .bench
        .command("run tiny.toml --gpus --workers 2 --set training.epochs=1 --set name=local");
    let output = local_run
        .envs(cluster.stand_in.environment())
        .output()
        .unwrap();
    let warnings = String::from_utf8_lossy(&output.stderr);
    assert!(
        output.status.success() && warnings.contains("GPU 0 is in use by"),
        "{output:?}"
    );

    cluster.stand_in.set_processes(0, &[]);
    cluster.wait_for_node("2 of 2 slots free");
}

#[test]
#[ignore = "starts PyTorch for each GPU"]
fn long_node_with_python_offers_its_gpus_although_its_libtorch_is_for_cpus() {
    let Some((job, _gpus)) = on_stand_in(ScriptJob::new("")) else {
        return;
    };
    let mut python = Command::new(env::var_os("CONVOY_PYTHON").unwrap());
    python.args(["-c", "import sys; print(f'python = {sys.executable!r}')"]);
    let setting = String::from_utf8(python.output().unwrap().stdout).unwrap();
    let Some(mut cluster) = GpuCluster::start(1, &setting) else {
        return;
    };
    // This stand-in has three GPUs, which only Python can use.
    cluster.restart_agent_with(job.variables.clone());
    cluster.wait_for_node("3 of 3 slots free");
}
