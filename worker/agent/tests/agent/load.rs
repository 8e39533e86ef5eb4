//! Tests of the CPU, memory and GPU load that an agent reports in its heartbeats.

use std::fs;
use std::path::Path;

use convoy_gpu_stand_in::StandIn;
use convoy_proto::v1;

use crate::coordinator::Coordinator;
use crate::processes::{Agent, BUSY, assignment, fake_worker, worker};

const NVML_LIBRARY: &str = "libnvidia-ml.so.1";

#[tokio::test]
async fn agent_reports_node_and_worker_load() {
    let mut coordinator = Coordinator::start().await;
    let folder = tempfile::tempdir().unwrap();
    // Shadow any real NVML library with an invalid one.
    fs::write(folder.path().join(NVML_LIBRARY), "").unwrap();
    let _agent = agent(&coordinator, &[("LD_LIBRARY_PATH", folder.path())]);
    let mut session = coordinator.session().await;
    session.set_workers(vec![assignment(0, 1, BUSY)]).await;
    let is_busy = |load: &&v1::WorkerLoad| load.busy_processors > 0.0;
    let (load, worker_load) = loop {
        let load = session.load().await;
        // The worker is absent from the report until it has started.
        if let Some(worker_load) = load.workers.iter().find(is_busy).cloned() {
            break (load, worker_load);
        }
    };
    assert_eq!(worker_load.worker, Some(worker(0, 1)));
    assert!(worker_load.memory_bytes > 0, "{worker_load:?}");
    assert!(
        load.processors > 0 && load.busy_processors > 0.0,
        "{load:?}"
    );
    assert!((1..load.memory_bytes).contains(&load.memory_used_bytes));
    assert_eq!(load.devices, []);
}

#[tokio::test]
async fn agent_reports_gpu_status_from_the_driver() {
    let mut coordinator = Coordinator::start().await;
    let gpus = StandIn::new().devices(2).memory_bytes(80 << 30);
    gpus.lose_device(1);
    let variables = gpus.driver_environment();
    let environment: Vec<(&str, &Path)> = variables
        .iter()
        .map(|(name, value)| (name.as_str(), Path::new(value)))
        .collect();
    let _agent = agent(&coordinator, &environment);
    let mut session = coordinator.session().await;
    let devices = loop {
        let load = session.load().await;
        // None until the driver has answered.
        if !load.devices.is_empty() {
            break load.devices;
        }
    };
    let first = v1::Device {
        index: 0,
        name: "Stand-in GPU".to_owned(),
        utilization: Some(0.75),
        memory_bytes: Some(80 << 30),
        memory_used_bytes: Some(20 << 30),
        temperature_celsius: None,
        power_watts: Some(350.5),
        fault: None,
    };
    assert_eq!(devices[0], first);
    let fault = devices[1].fault.as_deref().unwrap();
    assert!(fault.contains("fell off the bus"), "{fault}");
}

fn agent(coordinator: &Coordinator, environment: &[(&str, &Path)]) -> Agent {
    let worker = fake_worker();
    let extra_args = ["--worker-binary", worker.to_str().unwrap()];
    Agent::start_with_env(coordinator, &extra_args, environment)
}
