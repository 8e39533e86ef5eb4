//! Tests mutual cluster-key authentication over real gRPC connections.

use std::net::SocketAddr;

use convoy_proto::v1;
use convoy_proto::v1::agents_client::AgentsClient;
use convoy_proto::v1::agents_server::{Agents, AgentsServer};
use tokio::net::TcpListener;
use tokio_stream::wrappers::TcpListenerStream;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Code, Request, Response, Status, Streaming};

use super::{AccessLayer, AuthenticatedChannel};
use crate::key::ClusterKey;

/// Sends two directives to node "n1" and rejects all other nodes.
struct FakeAgents;

#[tonic::async_trait]
impl Agents for FakeAgents {
    type SessionStream = tokio_stream::Iter<std::vec::IntoIter<Result<v1::AgentDirective, Status>>>;

    async fn session(
        &self,
        request: Request<Streaming<v1::AgentReport>>,
    ) -> Result<Response<Self::SessionStream>, Status> {
        assert!(
            !request.metadata().contains_key("convoy-auth"),
            "services see no proof"
        );
        let first = request.into_inner().message().await?;
        match first.and_then(|message| message.report) {
            Some(v1::agent_report::Report::Hello(hello)) if hello.node_id == "n1" => {
                let directives = vec![Ok(v1::AgentDirective::default()); 2];
                Ok(Response::new(tokio_stream::iter(directives)))
            }
            other => Err(Status::not_found(format!("not n1 but {other:?}"))),
        }
    }
}

fn key(first: u8) -> ClusterKey {
    let secret: [u8; 32] = std::array::from_fn(|index| first.wrapping_add(index as u8));
    ClusterKey::new(&secret).unwrap()
}

async fn server(key: Option<ClusterKey>) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let server = Server::builder()
        .layer(AccessLayer::new(key))
        .add_service(AgentsServer::new(FakeAgents))
        .serve_with_incoming(TcpListenerStream::new(listener));
    tokio::spawn(server);
    address
}

type Client = AgentsClient<AuthenticatedChannel<Channel>>;

async fn client(address: SocketAddr, key: Option<ClusterKey>) -> Client {
    let channel = Endpoint::from_shared(format!("http://{address}"))
        .unwrap()
        .connect()
        .await
        .unwrap();
    AgentsClient::new(AuthenticatedChannel::new(channel, key))
}

/// Opens a session as `node` and counts the directives received.
async fn count_directives(client: &mut Client, node: &str) -> Result<usize, Status> {
    let hello = v1::AgentHello {
        node_id: node.to_owned(),
        ..Default::default()
    };
    let report = v1::AgentReport {
        report: Some(v1::agent_report::Report::Hello(hello)),
    };
    let mut session = client
        .session(tokio_stream::once(report))
        .await?
        .into_inner();
    let mut count = 0;
    while session.message().await?.is_some() {
        count += 1;
    }
    Ok(count)
}

async fn call_with_keys(server_key: Option<u8>, client_key: Option<u8>) -> Result<usize, Status> {
    let address = server(server_key.map(key)).await;
    let mut client = client(address, client_key.map(key)).await;
    count_directives(&mut client, "n1").await
}

#[tokio::test]
async fn calls_succeed_when_both_ends_have_the_key() {
    let address = server(Some(key(1))).await;
    let mut client = client(address, Some(key(1))).await;
    for _ in 0..3 {
        assert_eq!(count_directives(&mut client, "n1").await.unwrap(), 2);
    }
    let status = count_directives(&mut client, "n2").await.unwrap_err();
    assert_eq!(
        status.code(),
        Code::NotFound,
        "what the service refuses arrives as it is"
    );
    assert!(status.message().starts_with("not n1"), "{status}");
}

#[tokio::test]
async fn calls_succeed_when_neither_end_has_a_key() {
    assert_eq!(call_with_keys(None, None).await.unwrap(), 2);
}

#[tokio::test]
async fn caller_without_the_key_is_rejected_with_a_hint() {
    let status = call_with_keys(Some(1), None).await.unwrap_err();
    assert_eq!(status.code(), Code::Unauthenticated);
    assert!(
        status.message().contains("--cluster-key FILE"),
        "{}",
        status.message()
    );
}

#[tokio::test]
async fn caller_with_another_key_is_refused() {
    let status = call_with_keys(Some(1), Some(2)).await.unwrap_err();
    assert_eq!(status.code(), Code::Unauthenticated);
    assert!(
        status.message().contains("does not match this cluster's"),
        "{}",
        status.message()
    );
}

#[tokio::test]
async fn client_rejects_a_server_without_the_key() {
    let status = call_with_keys(None, Some(1)).await.unwrap_err();
    assert_eq!(status.code(), Code::Unauthenticated);
    assert!(
        status
            .message()
            .contains("did not prove that it has the cluster key"),
        "{}",
        status.message()
    );
}

#[tokio::test]
async fn client_distrusts_errors_from_a_server_without_the_key() {
    let address = server(None).await;
    let mut client = client(address, Some(key(1))).await;
    let status = count_directives(&mut client, "n2").await.unwrap_err();
    assert_eq!(status.code(), Code::Unauthenticated, "{status}");
}
