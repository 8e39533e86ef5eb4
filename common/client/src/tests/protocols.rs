//! Tests of clients and agents that meet a coordinator with another protocol.

use std::time::Duration;

use convoy_common::address::CoordinatorAddress;
use convoy_common::diagnostic::Code;
use tokio::net::TcpListener;
use tokio::time::timeout;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::service::Routes;
use tonic::transport::Server;

use super::fake::{DEADLINE, FakeCoordinator, endpoints, hello};
use crate::{AgentSide, JobsClient, Link, LinkEvent};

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
    let list = endpoints([&earlier, &current.address]);
    let mut link = Link::<AgentSide>::start(list, hello(), Duration::from_millis(900));
    let refused = timeout(DEADLINE, link.next()).await.unwrap();
    let LinkEvent::Lost { reason } = refused else {
        panic!("{refused:?}")
    };
    assert!(reason.contains("protocol 2 or lower"), "{reason}");
    let opened = timeout(DEADLINE, link.next()).await.unwrap();
    assert!(matches!(opened, LinkEvent::Opened { .. }), "{opened:?}");
}
