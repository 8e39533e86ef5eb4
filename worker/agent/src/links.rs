//! Measures the bandwidth from other nodes and reports this node's clock, for `convoy doctor`.

use std::pin::Pin;
use std::time::{Duration, Instant, UNIX_EPOCH};

use convoy_access::tls::Credentials;
use convoy_client::agents;
use convoy_proto::v1;
use convoy_proto::v1::probes_client::ProbesClient;
use convoy_proto::v1::probes_server::Probes;
use tokio::sync::Mutex;
use tokio::time::timeout;
use tokio_stream::Stream;
use tonic::{Request, Response, Status};

/// A measurement transfers `PARTS` parts of this size (64 MiB in total) or stops after
/// `MAX_DURATION`, so that jobs hardly notice it.
const PART_BYTES: usize = 256 << 10;
const PARTS: usize = 256;
const MAX_DURATION: Duration = Duration::from_millis(500);

pub(crate) struct LinkMeter {
    credentials: Credentials,
    /// Serializes measurements, which would otherwise compete for bandwidth.
    measuring: Mutex<()>,
}

impl LinkMeter {
    pub(crate) fn new(credentials: Credentials) -> Self {
        Self {
            credentials,
            measuring: Mutex::new(()),
        }
    }
}

#[tonic::async_trait]
impl Probes for LinkMeter {
    type FillStream = Pin<Box<dyn Stream<Item = Result<v1::Filler, Status>> + Send>>;

    async fn clock(
        &self,
        _: Request<v1::ClockRequest>,
    ) -> Result<Response<v1::ClockReply>, Status> {
        Ok(Response::new(v1::ClockReply {
            unix_ms: UNIX_EPOCH
                .elapsed()
                .map_or(0, |since| since.as_millis() as u64),
        }))
    }

    async fn fill(
        &self,
        _: Request<v1::FillRequest>,
    ) -> Result<Response<Self::FillStream>, Status> {
        let parts = std::iter::repeat_n(
            v1::Filler {
                bytes: vec![0; PART_BYTES],
            },
            PARTS,
        );
        Ok(Response::new(Box::pin(tokio_stream::iter(parts.map(Ok)))))
    }

    async fn measure(
        &self,
        request: Request<v1::MeasureRequest>,
    ) -> Result<Response<v1::MeasureReply>, Status> {
        let _guard = self.measuring.lock().await;
        let channel = agents::connect(&request.into_inner().from, &self.credentials)
            .await
            .map_err(Status::failed_precondition)?;
        let (start, mut bytes) = (Instant::now(), 0);
        let receive = async {
            let mut parts = ProbesClient::new(channel)
                .fill(v1::FillRequest {})
                .await?
                .into_inner();
            while let Some(part) = parts.message().await? {
                bytes += part.bytes.len();
            }
            Ok::<(), Status>(())
        };
        // A timeout is not an error: the rate is computed from the bytes received so far.
        timeout(MAX_DURATION, receive).await.unwrap_or(Ok(()))?;
        Ok(Response::new(v1::MeasureReply {
            bytes_per_second: bytes as f64 / start.elapsed().as_secs_f64(),
        }))
    }
}
