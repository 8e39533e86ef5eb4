//! Fuzz targets for job specs, configuration files, chaos scenarios and baselines.

use std::fmt::Debug;

use convoy_common::config::{AgentConfig, ClientConfig, CoordinatorConfig};
use convoy_common::document::{self, Document};
use convoy_common::spec::{JobSpec, SpecErrors};
use convoy_toml_files::baseline::Baseline;
use convoy_toml_files::scenario::Scenario;
use convoy_wire::parse_fault_time;
use serde::Serialize;

pub(crate) fn fuzz_job_spec_toml(bytes: &[u8]) {
    if let Some(spec) = check_toml_round_trip::<JobSpec>(bytes) {
        assert_json_round_trip(&spec);
    }
}

pub(crate) fn fuzz_job_spec_json(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    match JobSpec::from_json(text) {
        Ok(spec) => assert_json_round_trip(&spec),
        Err(errors) => check_errors(bytes, &errors),
    }
}

pub(crate) fn fuzz_agent_config(bytes: &[u8]) {
    check_toml_round_trip::<AgentConfig>(bytes);
}

pub(crate) fn fuzz_coordinator_config(bytes: &[u8]) {
    check_toml_round_trip::<CoordinatorConfig>(bytes);
}

pub(crate) fn fuzz_client_config(bytes: &[u8]) {
    check_toml_round_trip::<ClientConfig>(bytes);
}

pub(crate) fn fuzz_scenario(bytes: &[u8]) {
    let Some(scenario) = check_toml_round_trip::<Scenario>(bytes) else {
        return;
    };
    for fault in scenario.faults().filter(|fault| fault.for_s.is_some()) {
        parse_fault_time(fault.duration_ms()).expect("agents accept how long a fault lasts");
    }
}

pub(crate) fn fuzz_baseline(bytes: &[u8]) {
    if let Some(baseline) = check_toml_round_trip::<Baseline>(bytes) {
        assert!(baseline.gflops.is_finite() && baseline.gflops > 0.0);
    }
}

/// Parses the document. If it is valid, asserts that it round-trips and returns it.
fn check_toml_round_trip<T: Debug + PartialEq + Serialize + Document>(bytes: &[u8]) -> Option<T> {
    match document::parse::<T>(bytes, "file.toml") {
        Ok(parsed) => {
            let serialized =
                toml::to_string(&parsed).expect("what was read from TOML can be written");
            assert_eq!(
                document::parse(&serialized, "again.toml").as_ref(),
                Ok(&parsed)
            );
            Some(parsed)
        }
        Err(errors) => {
            check_errors(bytes, &errors);
            None
        }
    }
}

fn assert_json_round_trip(spec: &JobSpec) {
    let serialized = spec
        .to_json()
        .expect("a spec from text has no path that is no text");
    assert_eq!(JobSpec::from_json(&serialized).as_ref(), Ok(spec));
}

/// Errors must have a message, and refer only to lines that exist.
fn check_errors(bytes: &[u8], errors: &SpecErrors) {
    assert!(!errors.to_string().is_empty() && !errors.diagnostics().is_empty());
    // Every line break contains this byte, whatever the encoding.
    let lines = bytes.split(|byte| *byte == b'\n').count();
    let places = errors.diagnostics().iter().flat_map(|error| &error.place);
    for line in places.filter_map(|place| place.line) {
        assert!((1..=lines).contains(&(line as usize)), "{line} of {lines}");
    }
}

const SPECS: [&str; 3] = [
    include_str!("../../../deploy/examples/fashion-mnist.toml"),
    include_str!("../../../deploy/examples/fashion-mnist-full.toml"),
    include_str!("../../../deploy/examples/cifar10-resnet18.toml"),
];

pub(crate) fn job_spec_toml_seeds() -> Vec<Vec<u8>> {
    let utf16 = [0xfeff].into_iter().chain(SPECS[0].encode_utf16());
    let utf16 = utf16.flat_map(u16::to_le_bytes).collect();
    let specs = SPECS.map(|spec| spec.as_bytes().to_vec());
    specs.into_iter().chain([utf16]).collect()
}

pub(crate) fn job_spec_json_seeds() -> Vec<Vec<u8>> {
    let json = SPECS.map(|spec| {
        let spec = JobSpec::parse(spec, "example").expect("an example is right");
        spec.to_json().expect("its paths are text").into_bytes()
    });
    json.to_vec()
}

pub(crate) fn agent_config_seeds() -> Vec<Vec<u8>> {
    vec![include_bytes!("../../../deploy/examples/agent.toml").to_vec()]
}

pub(crate) fn coordinator_config_seeds() -> Vec<Vec<u8>> {
    vec![include_bytes!("../../../deploy/examples/coordinator.toml").to_vec()]
}

pub(crate) fn client_config_seeds() -> Vec<Vec<u8>> {
    vec![include_bytes!("../../../deploy/examples/config.toml").to_vec()]
}

pub(crate) fn scenario_seeds() -> Vec<Vec<u8>> {
    vec![
        include_bytes!("../../scenarios/disk-full.toml").to_vec(),
        include_bytes!("../../scenarios/leader-lost.toml").to_vec(),
        include_bytes!("../../scenarios/slow-link.toml").to_vec(),
        include_bytes!("../../scenarios/worker-throttled.toml").to_vec(),
    ]
}

pub(crate) fn baseline_seeds() -> Vec<Vec<u8>> {
    vec![
        b"hardware = 'NVIDIA L4'\ngflops = 12000.5\nlink_gb_s = 2.5\n".to_vec(),
        b"hardware = 'CPU'\ngflops = nan\n".to_vec(),
    ]
}
