//! An HTTP body wrapper that ends the stream when a future resolves, for example when the caller is
//! revoked.

use std::pin::Pin;
use std::task::{Context, Poll};

use bytes::Bytes;
use futures::future::BoxFuture;
use http::HeaderMap;
use http_body::{Body, Frame, SizeHint};
use tonic::Status;

/// The number of frames in a unary call: a message and its trailers. To keep such calls cheap, the
/// interruption is not polled for the first frames of a body, as long as each is ready immediately.
const UNARY_FRAMES: u8 = 2;

/// How a body ends when it is interrupted.
#[derive(Clone, Copy, Debug)]
pub enum InterruptMode {
    /// With a body error; for requests and for status API responses.
    Error,
    /// With the status in the trailers; for gRPC responses.
    Trailers,
}

struct InterruptibleBody {
    /// The body and the interruption. Dropped when interrupted, which stops the body's producer.
    active: Option<(tonic::body::Body, BoxFuture<'static, Status>)>,
    mode: InterruptMode,
    /// How many more immediately ready frames may pass without polling the interruption.
    unchecked_frames: u8,
}

/// Streams `body` until `interruption` resolves.
pub fn interruptible(
    body: tonic::body::Body,
    interruption: impl Future<Output = Status> + Send + 'static,
    mode: InterruptMode,
) -> tonic::body::Body {
    let active = Some((body, Box::pin(interruption) as BoxFuture<'static, Status>));
    tonic::body::Body::new(InterruptibleBody {
        active,
        mode,
        unchecked_frames: UNARY_FRAMES,
    })
}

impl Body for InterruptibleBody {
    type Data = Bytes;
    type Error = Status;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, Status>>> {
        let Self {
            active,
            unchecked_frames,
            ..
        } = &mut *self;
        let Some((body, interruption)) = active else {
            return Poll::Ready(None);
        };
        if *unchecked_frames > 0 {
            let frame = Pin::new(&mut *body).poll_frame(context);
            if frame.is_ready() {
                *unchecked_frames -= 1;
                return frame;
            }
            // The body has to wait, so the interruption must be polled from now on to wake this
            // task.
            *unchecked_frames = 0;
        }
        let Poll::Ready(status) = interruption.as_mut().poll(context) else {
            return Pin::new(body).poll_frame(context);
        };
        self.active = None;
        Poll::Ready(Some(match self.mode {
            InterruptMode::Error => Err(status),
            InterruptMode::Trailers => {
                let mut trailers = HeaderMap::new();
                status
                    .add_header(&mut trailers)
                    .map(|()| Frame::trailers(trailers))
            }
        }))
    }

    fn is_end_stream(&self) -> bool {
        self.active
            .as_ref()
            .is_none_or(|(body, _)| body.is_end_stream())
    }

    fn size_hint(&self) -> SizeHint {
        self.active
            .as_ref()
            .map_or_else(SizeHint::default, |(body, _)| body.size_hint())
    }
}
