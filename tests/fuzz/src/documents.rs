//! Job specs, configuration files and scenarios.

use std::fmt::Debug;

use convoy_common::config::{AgentConfig, ClientConfig, CoordinatorConfig};
use convoy_common::document::{self, Document};
use convoy_common::scenario::Scenario;
use convoy_common::spec::{JobSpec, SpecErrors};
use convoy_wire::parse_fault_time;
use serde::Serialize;

pub(crate) fn job_spec_toml(bytes: &[u8]) {
    if let Some(spec) = read_twice::<JobSpec>(bytes) {
        written_as_json(&spec);
    }
}

pub(crate) fn job_spec_json(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    match JobSpec::from_json(text) {
        Ok(spec) => written_as_json(&spec),
        Err(errors) => told(bytes, &errors),
    }
}

pub(crate) fn agent_config(bytes: &[u8]) {
    read_twice::<AgentConfig>(bytes);
}

pub(crate) fn coordinator_config(bytes: &[u8]) {
    read_twice::<CoordinatorConfig>(bytes);
}

pub(crate) fn client_config(bytes: &[u8]) {
    read_twice::<ClientConfig>(bytes);
}

pub(crate) fn scenario(bytes: &[u8]) {
    let Some(scenario) = read_twice::<Scenario>(bytes) else {
        return;
    };
    for fault in scenario.faults().filter(|fault| fault.for_s.is_some()) {
        parse_fault_time(fault.duration_ms()).expect("agents accept how long a fault lasts");
    }
}

/// What the document says, if it is right.
fn read_twice<T: Debug + PartialEq + Serialize + Document>(bytes: &[u8]) -> Option<T> {
    match document::parse::<T>(bytes, "file.toml") {
        Ok(read) => {
            let written = toml::to_string(&read).expect("what was read from TOML can be written");
            assert_eq!(document::parse(&written, "again.toml").as_ref(), Ok(&read));
            Some(read)
        }
        Err(errors) => {
            told(bytes, &errors);
            None
        }
    }
}

fn written_as_json(spec: &JobSpec) {
    let written = spec
        .to_json()
        .expect("a spec from text has no path that is no text");
    assert_eq!(JobSpec::from_json(&written).as_ref(), Ok(spec));
}

/// Errors can be shown, and name lines that are there.
fn told(bytes: &[u8], errors: &SpecErrors) {
    assert!(!errors.to_string().is_empty() && !errors.problems().is_empty());
    // Each line has its end, in whatever encoding.
    let lines = bytes.split(|byte| *byte == b'\n').count();
    for place in errors.problems().iter().flat_map(|one| &one.location) {
        assert!((1..=lines).contains(&place.line), "{place:?} of {lines}");
    }
}

const SPECS: [&str; 3] = [
    include_str!("../../../deploy/examples/fashion-mnist.toml"),
    include_str!("../../../deploy/examples/fashion-mnist-full.toml"),
    include_str!("../../../deploy/examples/cifar10-resnet18.toml"),
];

pub(crate) fn job_specs_toml() -> Vec<Vec<u8>> {
    let utf16 = [0xfeff].into_iter().chain(SPECS[0].encode_utf16());
    let utf16 = utf16.flat_map(u16::to_le_bytes).collect();
    let specs = SPECS.map(|spec| spec.as_bytes().to_vec());
    specs.into_iter().chain([utf16]).collect()
}

pub(crate) fn job_specs_json() -> Vec<Vec<u8>> {
    let json = SPECS.map(|spec| {
        let spec = JobSpec::parse(spec, "example").expect("an example is right");
        spec.to_json().expect("its paths are text").into_bytes()
    });
    json.to_vec()
}

pub(crate) fn agent_configs() -> Vec<Vec<u8>> {
    vec![include_bytes!("../../../deploy/examples/agent.toml").to_vec()]
}

pub(crate) fn coordinator_configs() -> Vec<Vec<u8>> {
    vec![include_bytes!("../../../deploy/examples/coordinator.toml").to_vec()]
}

pub(crate) fn client_configs() -> Vec<Vec<u8>> {
    vec![include_bytes!("../../../deploy/examples/config.toml").to_vec()]
}

pub(crate) fn scenarios() -> Vec<Vec<u8>> {
    vec![
        include_bytes!("../../scenarios/disk-full.toml").to_vec(),
        include_bytes!("../../scenarios/leader-lost.toml").to_vec(),
        include_bytes!("../../scenarios/slow-link.toml").to_vec(),
    ]
}
