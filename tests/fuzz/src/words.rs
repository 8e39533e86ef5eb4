//! Addresses and ids, wherever they come from, and lines that hold them.

use std::fmt::{Debug, Display};

use convoy_common::address::CoordinatorAddress;
use convoy_common::ids::{JobId, NodeId};
use convoy_common::relay::{MAX_RELAY_REQUEST_BYTES, RelayRequest};
use convoy_wire::redirect::{FOLLOWER, LEADER, ROLE, Redirect};
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Code, Status};

pub(crate) fn words(bytes: &[u8]) {
    let Ok(text) = std::str::from_utf8(bytes) else {
        return;
    };
    shown_as_read(text, |text| text.parse::<CoordinatorAddress>());
    shown_as_read(text, |text| JobId::try_from(text.to_owned()));
    shown_as_read(text, |text| NodeId::try_from(text.to_owned()));
}

fn shown_as_read<T, E>(text: &str, parse: fn(&str) -> Result<T, E>)
where
    T: Debug + Display + PartialEq,
    E: Debug + Display + PartialEq,
{
    match parse(text) {
        Ok(word) => assert_eq!(parse(&word.to_string()), Ok(word)),
        Err(error) => assert!(!error.to_string().is_empty()),
    }
}

pub(crate) fn examples() -> Vec<Vec<u8>> {
    let words = [
        "http://127.0.0.1:7700",
        "http://[fd00::1]:7700/",
        "http://train-3.example:1",
        "fashion-mnist-12",
        "node_a.rack-7",
    ];
    words.map(|word| word.as_bytes().to_vec()).to_vec()
}

pub(crate) fn redirect(bytes: &[u8]) {
    let Ok(value) = MetadataValue::try_from(bytes) else {
        return;
    };
    let mut metadata = MetadataMap::new();
    metadata.insert(ROLE, MetadataValue::from_static(FOLLOWER));
    metadata.insert(LEADER, value);
    let status = Status::with_metadata(Code::Unavailable, "a follower", metadata);
    let read = Redirect::from_status(&status).expect("a follower's refusal is one");
    assert_eq!(Redirect::from_status(&read.status()), Some(read));
}

pub(crate) fn redirects() -> Vec<Vec<u8>> {
    examples()
}

pub(crate) fn opening(bytes: &[u8]) {
    // As the relay does.
    let line = String::from_utf8_lossy(bytes);
    shown_as_read(&line, |line| line.parse::<RelayRequest>());
    if let Ok(opening) = line.parse::<RelayRequest>() {
        let written = opening.to_string();
        assert!(written.len() <= MAX_RELAY_REQUEST_BYTES, "{written:?}");
        // What follows a line is for whom it names.
        assert_eq!(written.find('\n'), Some(written.len() - 1), "{written:?}");
    }
}

pub(crate) fn openings() -> Vec<Vec<u8>> {
    let longest_host = "a".repeat(253);
    vec![
        b"worker [fd00::5]:7800\n".to_vec(),
        b"door 127.0.0.1:7800\n".to_vec(),
        format!("coordinator http://{longest_host}:65535\n").into_bytes(),
    ]
}
