//! Tests of clients and agents that meet a coordinator with another protocol.

use std::time::Duration;

use convoy_access::grpc::DIAGNOSTIC_HEADER;
use convoy_common::address::CoordinatorAddress;
use convoy_common::diagnostic::{Code, Diagnostic};
use prost::Message as _;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::Status;
use tonic::metadata::MetadataValue;
use tonic::service::Routes;
use tonic::transport::Server;

use super::fake::{DEADLINE, FakeCoordinator, endpoints, hello};
use crate::{AgentSide, ClientError, JobsClient, Link, LinkEvent};

/// A server that names no build in its responses, like one with protocol 2.
async fn earlier_coordinator() -> CoordinatorAddress {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap().into();
    let server = Server::builder().add_routes(Routes::default());
    tokio::spawn(server.serve_with_incoming(TcpListenerStream::new(listener)));
    address
}

#[tokio::test]
async fn client_refuses_an_earlier_coordinator_with_the_cure() {
    let list = endpoints([&earlier_coordinator().await]);
    let jobs = JobsClient::connect(&list, DEADLINE).await.unwrap();
    let error = jobs.submit("{}".to_owned(), 1).await.unwrap_err();
    let diagnostic = error.diagnostic();
    assert_eq!(diagnostic.code, Code::OLD_VERSION);
    assert!(
        diagnostic.headline.ends_with("(protocol 2 or lower)"),
        "{diagnostic}"
    );
    assert!(diagnostic.to_string().contains("docs/how-to/upgrade.md"));
}

#[tokio::test]
async fn refused_agent_outlasts_its_timeout_until_a_coordinator_matches() {
    let (earlier, current) = (earlier_coordinator().await, FakeCoordinator::leader().await);
    let list = endpoints([&earlier]);
    let mut link = Link::<AgentSide>::start(list.clone(), hello(), Duration::from_millis(900));
    let refused = timeout(DEADLINE, link.next()).await.unwrap();
    let LinkEvent::Lost { reason } = refused else {
        panic!("{refused:?}")
    };
    assert!(reason.contains("protocol 2 or lower"), "{reason}");
    list.set_members([current.address.clone()]);
    let opened = timeout(DEADLINE, link.next()).await.unwrap();
    assert!(matches!(opened, LinkEvent::Opened { .. }), "{opened:?}");
}

#[tokio::test]
async fn client_and_agent_pass_over_earlier_coordinators() {
    let (first, second) = (earlier_coordinator().await, earlier_coordinator().await);
    let current = FakeCoordinator::leader().await;
    let list = || endpoints([&first, &second, &current.address]);
    let jobs = JobsClient::connect(&list(), DEADLINE).await.unwrap();
    jobs.submit("job-1".to_owned(), 1).await.unwrap();

    let mut link = Link::<AgentSide>::start(list(), hello(), DEADLINE);
    let opened = timeout(DEADLINE, link.next()).await.unwrap();
    assert!(matches!(opened, LinkEvent::Opened { .. }), "{opened:?}");
}

#[test]
fn rejection_for_the_cluster_version_is_no_protocol_mismatch() {
    let diagnostic = Diagnostic::error(Code::OLD_VERSION, "it needs cluster version 9");
    let encoded = convoy_wire::diagnostic::diagnostic(&diagnostic).encode_to_vec();
    let mut status = Status::failed_precondition("it needs cluster version 9");
    let value = MetadataValue::from_bytes(&encoded);
    status.metadata_mut().insert_bin(DIAGNOSTIC_HEADER, value);
    let address: CoordinatorAddress = "http://127.0.0.1:7700".parse().unwrap();
    let error = ClientError::from_status(&address, "submit the job", &status);
    assert_eq!(error.diagnostic().code, Code::OLD_VERSION);
    assert!(!error.is_protocol_mismatch());
}
