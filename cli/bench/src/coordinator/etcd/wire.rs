//! The subset of etcd's gRPC protocol that the benchmark needs, from its `rpc.proto` and `kv.proto`
//! (version 3.4). A client library would add a second version of tonic to the build.

use prost::Message;
use tonic::client::Grpc;
use tonic::codegen::http::uri::PathAndQuery;
use tonic::transport::Channel;
use tonic::{Request, Status};
use tonic_prost::ProstCodec;

#[derive(Clone, PartialEq, Message)]
struct PutRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
    #[prost(bytes = "vec", tag = "2")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct PutResponse {}

/// Linearizable, because field 7 (`serializable`) is left unset.
#[derive(Clone, PartialEq, Message)]
struct RangeRequest {
    #[prost(bytes = "vec", tag = "1")]
    key: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct RangeResponse {
    #[prost(message, repeated, tag = "2")]
    found: Vec<KeyValue>,
}

#[derive(Clone, PartialEq, Message)]
struct KeyValue {
    #[prost(bytes = "vec", tag = "5")]
    value: Vec<u8>,
}

#[derive(Clone, PartialEq, Message)]
struct StatusRequest {}

#[derive(Clone, PartialEq, Message)]
pub(super) struct StatusResponse {
    #[prost(message, optional, tag = "1")]
    header: Option<ResponseHeader>,
    #[prost(uint64, tag = "4")]
    leader: u64,
    #[prost(uint64, tag = "7")]
    pub(super) raft_applied_index: u64,
}

#[derive(Clone, PartialEq, Message)]
struct ResponseHeader {
    #[prost(uint64, tag = "2")]
    member_id: u64,
}

impl StatusResponse {
    /// Whether the responding member is the leader.
    pub(super) fn is_leader(&self) -> bool {
        let member_id = self.header.as_ref().map(|header| header.member_id);
        self.leader != 0 && member_id == Some(self.leader)
    }
}

#[derive(Clone)]
pub(super) struct KvClient(Grpc<Channel>);

impl KvClient {
    pub(super) fn new(channel: Channel) -> Self {
        Self(Grpc::new(channel))
    }

    pub(super) async fn put(&mut self, key: Vec<u8>, value: Vec<u8>) -> Result<(), Status> {
        let path = "/etcdserverpb.KV/Put";
        let PutResponse {} = self.call(path, PutRequest { key, value }).await?;
        Ok(())
    }

    /// Returns the length of the value, or 0 if the key is missing.
    pub(super) async fn get(&mut self, key: Vec<u8>) -> Result<usize, Status> {
        let path = "/etcdserverpb.KV/Range";
        let RangeResponse { found } = self.call(path, RangeRequest { key }).await?;
        Ok(found.first().map_or(0, |found| found.value.len()))
    }

    pub(super) async fn status(&mut self) -> Result<StatusResponse, Status> {
        let path = "/etcdserverpb.Maintenance/Status";
        self.call(path, StatusRequest {}).await
    }

    async fn call<Req, Res>(&mut self, path: &'static str, request: Req) -> Result<Res, Status>
    where
        Req: Message + 'static,
        Res: Message + Default + 'static,
    {
        let unavailable = |error: tonic::transport::Error| Status::unavailable(error.to_string());
        self.0.ready().await.map_err(unavailable)?;
        let codec = ProstCodec::<Req, Res>::default();
        let path = PathAndQuery::from_static(path);
        let response = self.0.unary(Request::new(request), path, codec).await?;
        Ok(response.into_inner())
    }
}
