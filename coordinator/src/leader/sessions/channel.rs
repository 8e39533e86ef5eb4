//! The channel from the leader loop to the network stream of one peer (an agent or a worker): a
//! bounded queue of directives, which are the leader's instructions, plus a signal that closes the
//! session with an error.

use futures::future::{Fuse, FutureExt};
use tokio::sync::{mpsc, oneshot};

use crate::leader::LeaderError;

/// Limit on a peer's unread directives. A whole job takes about a dozen, so only a hung peer
/// reaches it.
pub(crate) const MAX_QUEUED_DIRECTIVES: usize = 64;

/// Identifies a session within this process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct SessionId(pub(crate) u64);

/// The leader's end. When it is dropped, the peer reads the queued directives and then the session
/// ends.
#[derive(Debug)]
pub(crate) struct DirectiveSender<D> {
    directives: mpsc::Sender<D>,
    close: oneshot::Sender<LeaderError>,
}

/// The end that feeds the network stream.
#[derive(Debug)]
pub(crate) struct DirectiveReceiver<D> {
    directives: mpsc::Receiver<D>,
    close: Fuse<oneshot::Receiver<LeaderError>>,
    /// Dropping this signals to the session's reader that the session is over.
    _open: oneshot::Sender<()>,
}

pub(crate) enum SessionItem<D> {
    Directive(D),
    Closed(LeaderError),
    End,
}

/// Creates a session's channel. The third value resolves when the receiver is dropped.
pub(crate) fn channel<D>() -> (
    DirectiveSender<D>,
    DirectiveReceiver<D>,
    oneshot::Receiver<()>,
) {
    let (sender, directives) = mpsc::channel(MAX_QUEUED_DIRECTIVES);
    let (close, closed) = oneshot::channel();
    let (open, receiver_dropped) = oneshot::channel();
    let directive_sender = DirectiveSender {
        directives: sender,
        close,
    };
    (
        directive_sender,
        DirectiveReceiver {
            directives,
            close: closed.fuse(),
            _open: open,
        },
        receiver_dropped,
    )
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DirectiveSendError {
    Full,
    Disconnected,
}

impl<D> DirectiveSender<D> {
    pub(crate) fn send(&self, directive: D) -> Result<(), DirectiveSendError> {
        self.directives
            .try_send(directive)
            .map_err(|error| match error {
                mpsc::error::TrySendError::Full(_) => DirectiveSendError::Full,
                mpsc::error::TrySendError::Closed(_) => DirectiveSendError::Disconnected,
            })
    }

    /// Closes the session immediately and sends `error` to the peer.
    pub(crate) fn close(self, error: LeaderError) {
        let _ = self.close.send(error);
    }
}

impl<D> DirectiveReceiver<D> {
    pub(crate) async fn next(&mut self) -> SessionItem<D> {
        tokio::select! {
            biased;
            // If the sender is dropped without an error, this pattern doesn't match, and the queued
            // directives are still delivered.
            Ok(error) = &mut self.close => SessionItem::Closed(error),
            directive = self.directives.recv() => directive.map_or(SessionItem::End, SessionItem::Directive),
        }
    }
}
