//! How busy a node is, as its agent says it.

use std::fs;
use std::path::Path;

use convoy_gpu_stand_in::StandIn;
use convoy_proto::v1;

use crate::coordinator::Coordinator;
use crate::processes::{Agent, BUSY, assignment, fake_worker, worker};

/// What the library of the driver is called.
const DRIVER: &str = "libnvidia-ml.so.1";

#[tokio::test]
async fn agent_says_how_busy_its_node_and_its_workers_are() {
    let mut coordinator = Coordinator::start().await;
    let folder = tempfile::tempdir().unwrap();
    // Whatever the machine has, this comes before it, and is none.
    fs::write(folder.path().join(DRIVER), "").unwrap();
    let _agent = agent(&coordinator, &[("LD_LIBRARY_PATH", folder.path())]);
    let mut session = coordinator.session().await;
    session.desire(vec![assignment(0, 1, BUSY)]).await;
    let is_busy = |load: &&v1::WorkerLoad| load.busy_processors > 0.0;
    let (load, own) = loop {
        let load = session.load().await;
        // Absent until it has started.
        if let Some(own) = load.workers.iter().find(is_busy).cloned() {
            break (load, own);
        }
    };
    assert_eq!(own.worker, Some(worker(0, 1)));
    assert!(own.memory_bytes > 0, "{own:?}");
    assert!(
        load.processors > 0 && load.busy_processors > 0.0,
        "{load:?}"
    );
    assert!((1..load.memory_bytes).contains(&load.memory_used_bytes));
    assert_eq!(load.devices, []);
}

#[tokio::test]
async fn accelerators_are_told_as_their_driver_tells_them() {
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
    let more = ["--worker-binary", worker.to_str().unwrap()];
    Agent::start_among(coordinator, &more, environment)
}
