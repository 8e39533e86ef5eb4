//! Tests of spot notices, against imitations of the metadata services on loopback.

use std::thread;
use std::time::Duration;

use convoy_common::config::SpotCloud;
use serde_json::json;

use super::server::{Reply, Server};
use super::{assert_contains, environment};
use crate::spot::MetadataService;

fn connect(cloud: SpotCloud, server: &Server) -> MetadataService {
    let variables = [("CONVOY_METADATA_URL", server.address.as_str())];
    MetadataService::new(cloud, &environment(&variables))
}

#[test]
fn notice_of_aws_is_read_with_a_token_that_is_renewed() {
    let server = Server::new(|request| {
        let token = if request.number < 4 { "old" } else { "new" };
        let lifetime = request.header("x-aws-ec2-metadata-token-ttl-seconds");
        match (&*request.method, &*request.target) {
            ("PUT", "/latest/api/token") if lifetime == "21600" => Reply::new(200, token),
            _ if request.header("x-aws-ec2-metadata-token") != token => Reply::new(401, ""),
            ("GET", "/latest/meta-data/instance-id") => Reply::new(200, "i-1"),
            ("GET", "/latest/meta-data/spot/instance-action") if token == "new" => {
                Reply::new(200, r#"{"action": "stop", "time": "2027-01-01T08:22:00Z"}"#)
            }
            _ => Reply::new(404, ""),
        }
    });
    let mut service = connect(SpotCloud::Aws, &server);
    assert_eq!(service.has_notice(), Ok(false));
    assert_eq!(service.has_notice(), Ok(true));
}

#[test]
fn only_an_eviction_of_this_machine_is_a_notice_of_azure() {
    let events = [
        ("Preempt", "pool_10", false),
        ("Freeze", "pool_1", false),
        ("Preempt", "pool_1", true),
        ("Terminate", "Pool_1", true),
    ];
    for (kind, machine, is_notice) in events {
        let server = Server::new(move |request| {
            let event = json!({"EventType": kind, "Resources": ["other", machine]});
            let all = json!({"DocumentIncarnation": 1, "Events": [event]});
            match request.target.split_once("?api-version=") {
                _ if request.header("metadata") != "true" => Reply::new(400, ""),
                Some(("/metadata/instance/compute/name", _)) => Reply::new(200, "pool_1"),
                Some(("/metadata/scheduledevents", _)) => Reply::new(200, &all.to_string()),
                _ => Reply::new(404, ""),
            }
        });
        let result = connect(SpotCloud::Azure, &server).has_notice();
        assert_eq!(result, Ok(is_notice), "{kind} {machine}");
    }
}

#[test]
fn notice_of_gcp_is_read_after_a_failed_request() {
    let server = Server::new(|request| match (request.number, &*request.target) {
        _ if request.header("metadata-flavor") != "Google" => Reply::new(403, ""),
        (_, "/computeMetadata/v1/instance/name") => Reply::new(200, "trainer"),
        (1, "/computeMetadata/v1/instance/preempted") => Reply::new(200, "FALSE"),
        (3, "/computeMetadata/v1/instance/preempted") => Reply::new(200, "TRUE\n"),
        _ => Reply::new(503, ""),
    });
    let mut service = connect(SpotCloud::Gcp, &server);
    assert_eq!(service.has_notice(), Ok(false));
    assert_contains(&service.has_notice().unwrap_err(), "503");
    assert_eq!(service.has_notice(), Ok(true));
}

#[test]
fn service_of_another_cloud_gives_a_warning_and_no_notice() {
    for cloud in SpotCloud::ALL {
        for status in [200, 404] {
            let server = Server::new(move |_| Reply::new(status, "<html>"));
            let warning = connect(cloud, &server).has_notice().unwrap_err();
            assert_contains(
                &warning,
                &format!("Check that this machine runs in {cloud}"),
            );
        }
    }
}

/// Takes longer than the usual timeout of a request.
fn simulate_latency() {
    thread::sleep(Duration::from_secs(6));
}

#[test]
#[ignore = "the service takes longer than the usual timeout"]
fn long_first_answer_of_azure_is_awaited() {
    let server = Server::new(|request| {
        if !request.target.starts_with("/metadata/scheduledevents") {
            return Reply::new(200, "pool_1");
        }
        simulate_latency();
        Reply::new(200, r#"{"Events": []}"#)
    });
    let mut service = connect(SpotCloud::Azure, &server);
    assert_eq!(service.has_notice(), Ok(false));
    // Later requests time out early, so that a dead connection can't hide a notice.
    assert!(service.has_notice().is_err());
}
