//! Bodies that end early, such as those of a caller who is revoked.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use tonic::Status;

/// A message and its trailers. Most bodies have no more and never wait, so they skip the cost of
/// listening for the interruption.
const UNARY_FRAMES: u8 = 2;

/// How a body ends when it is interrupted.
#[derive(Clone, Copy, Debug)]
pub enum Ending {
    /// With an error: a request, or a response of the status API.
    Error,
    /// With the status in its trailers: a gRPC response.
    Trailers,
}

struct Interrupted {
    /// Dropped at the interruption, which ends whatever fills it.
    open: Option<(tonic::body::Body, BoxFuture<'static, Status>)>,
    ending: Ending,
    /// Frames that may still pass unchecked, if they are ready at once.
    unchecked: u8,
}

/// `body` until `interruption` ends.
pub fn interrupted(
    body: tonic::body::Body,
    interruption: impl Future<Output = Status> + Send + 'static,
    ending: Ending,
) -> tonic::body::Body {
    let open = Some((body, Box::pin(interruption) as BoxFuture<'static, Status>));
    tonic::body::Body::new(Interrupted {
        open,
        ending,
        unchecked: UNARY_FRAMES,
    })
}

impl Body for Interrupted {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self {
            open, unchecked, ..
        } = &mut *self;
        let Some((body, interruption)) = open else {
            return Poll::Ready(None);
        };
        if *unchecked > 0 {
            let frame = Pin::new(&mut *body).poll_frame(context);
            if frame.is_ready() {
                *unchecked -= 1;
                return frame;
            }
            *unchecked = 0;
        }
        let Poll::Ready(status) = interruption.as_mut().poll(context) else {
            return Pin::new(body).poll_frame(context);
        };
        self.open = None;
        Poll::Ready(Some(match self.ending {
            Ending::Error => Err(status),
            Ending::Trailers => {
                let mut trailers = HeaderMap::new();
                status
                    .add_header(&mut trailers)
                    .map(|()| Frame::trailers(trailers))
            }
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.open
            .as_ref()
            .is_none_or(|(body, _)| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.open
            .as_ref()
            .map_or_else(SizeHint::default, |(body, _)| body.size_hint())
    }
}
