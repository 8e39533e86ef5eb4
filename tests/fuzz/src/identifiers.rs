//! Fuzz targets for addresses and ids, and for two messages that contain addresses: leader
//! redirects and the opening line of a relay connection.

use std::fmt::{Debug, Display};

use convoy_common::address::CoordinatorAddress;
use convoy_common::ids::{JobId, NodeId};
use convoy_common::relay::{MAX_RELAY_REQUEST_BYTES, RelayRequest, WorkerFault};
use convoy_wire::redirect::{FOLLOWER, LEADER, ROLE, Redirect};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

pub(crate) fn fuzz_identifiers(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    assert_display_round_trips(text, |text| text.parse::<CoordinatorAddress>());
    assert_display_round_trips(text, |text| JobId::try_from(text.to_owned()));
    assert_display_round_trips(text, |text| NodeId::try_from(text.to_owned()));
}

fn assert_display_round_trips<T, E>(text: &str, parse: fn(&str) -> Result<T, E>)
where
    T: Debug + Display + PartialEq,
    E: Debug + Display + PartialEq,
{
    match parse(text) {
        Ok(value) => assert_eq!(parse(&value.to_string()), Ok(value)),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

pub(crate) fn identifier_seeds() -> Vec<Vec<u8>> {
    let seeds = [
        "http://127.0.0.1:7700",
        "http://[fd00::1]:7700/",
        "http://train-3.example:1",
        "fashion-mnist-12",
        "node_a.rack-7",
    ];
    seeds.map(|value| value.as_bytes().to_vec()).to_vec()
}

pub(crate) fn fuzz_redirect(bytes: &[u8]) {
    let Ok(value) = MetadataValue::try_from(bytes) else {
        return;
    };
    let mut metadata = MetadataMap::new();
    metadata.insert(ROLE, MetadataValue::from_static(FOLLOWER));
    metadata.insert(LEADER, value);
    let status = Status::with_metadata(Code::Unavailable, "a follower", metadata);
    let parsed = Redirect::from_status(&status).expect("a follower's refusal is one");
    assert_eq!(Redirect::from_status(&parsed.status()), Some(parsed));
}

pub(crate) fn redirect_seeds() -> Vec<Vec<u8>> {
    identifier_seeds()
}

pub(crate) fn fuzz_opening(bytes: &[u8]) {
    // Decode the line the way the relay does.
    let line = String::from_utf8_lossy(bytes);
    assert_display_round_trips(&line, |line| line.parse::<RelayRequest>());
    assert_display_round_trips(&line, |line| line.parse::<WorkerFault>());
    if let Ok(relay_request) = line.parse::<RelayRequest>() {
        let formatted = relay_request.to_string();
        assert!(formatted.len() <= MAX_RELAY_REQUEST_BYTES, "{formatted:?}");
        // There must be only one newline: everything after it is forwarded to the destination.
        assert_eq!(
            formatted.find('\n'),
            Some(formatted.len() - 1),
            "{formatted:?}"
        );
    }
}

pub(crate) fn opening_seeds() -> Vec<Vec<u8>> {
    let longest_host = "a".repeat(253);
    vec![
        b"worker [fd00::5]:7800\n".to_vec(),
        b"faults toy-1 2 7\n".to_vec(),
        b"wrong-gradient 1500\n".to_vec(),
        b"door 127.0.0.1:7800\n".to_vec(),
        format!("coordinator http://{longest_host}:65535\n").into_bytes(),
    ]
}
