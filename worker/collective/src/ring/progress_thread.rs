//! The progress thread of a TCP ring. It owns both sockets and runs the queued operations one
//! at a time.

use std::sync::Arc;

use rustix::event::{PollFd, PollFlags};

use crate::element::Elements;
use crate::error::CollectiveError;
use crate::operation::{Header, Operation, Request};
use crate::queue::{FailOnDrop, Queue};
use crate::wake::{hangup_flags, wait_for};

use super::exchange::{Exchange, Scratch, new_scratch};
use super::link::Link;
use super::member::Identity;

/// The two connections of a ring member.
#[derive(Debug)]
pub(super) struct Links {
    /// Used for sending.
    pub(super) next: Link,
    /// Used for receiving.
    pub(super) previous: Link,
}

/// Runs operations until something fails or the ring is dropped.
pub(super) fn run(identity: Identity, links: Links, queue: Arc<Queue<Request>>) {
    let mut guard = FailOnDrop {
        queue: &queue,
        error: None,
    };
    let mut thread = ProgressThread {
        identity,
        links,
        queue: &queue,
        scratch: new_scratch(),
    };
    let error = thread.run();
    tracing::debug!(rank = %thread.identity.rank, attempt = %thread.identity.attempt, reason = %error, "ring ended");
    // Close the sockets first, so that neighbours notice the failure while local callers wake up.
    drop(thread);
    guard.error = Some(error);
}

struct ProgressThread<'a> {
    identity: Identity,
    links: Links,
    queue: &'a Queue<Request>,
    scratch: Scratch,
}

impl ProgressThread<'_> {
    fn run(&mut self) -> CollectiveError {
        loop {
            let result = match self.queue.next() {
                Some(operation) => self.perform(operation),
                None => self.wait_for_work(),
            };
            if let Err(error) = result.and_then(|()| self.queue.check_interrupted()) {
                return error;
            }
        }
    }

    /// Waits for a submission, an abort, or the end of a connection.
    fn wait_for_work(&mut self) -> Result<(), CollectiveError> {
        let wake = self.queue.wake_event();
        let Links { next, previous } = &self.links;
        // Don't poll for input: early data from the previous rank stays in the socket until this
        // rank submits the operation.
        let mut interests = [
            PollFd::new(wake, PollFlags::IN),
            PollFd::new(next, PollFlags::RDHUP),
            PollFd::new(previous, PollFlags::RDHUP),
        ];
        wait_for(&mut interests, None).map_err(poll_error)?;
        let events = interests.map(|interest| interest.revents());
        wake.reset();
        // A hangup while idle breaks the ring: any further operation would need that neighbour.
        for (link, events) in [(next, events[1]), (previous, events[2])] {
            if events.intersects(hangup_flags()) {
                self.queue.check_interrupted()?;
                return Err(link.peer_lost(link.hangup_error(), "between operations"));
            }
        }
        Ok(())
    }

    fn perform(&mut self, operation: Operation<Request>) -> Result<(), CollectiveError> {
        let Operation {
            header,
            request,
            buffer,
        } = operation;
        let outcome = header.with_elements(&*buffer, |elements| {
            self.exchange(header, &request, elements)
        });
        // Release the buffer first: the caller may need sole ownership as soon as `wait` returns.
        drop(buffer);
        outcome?;
        self.queue.complete();
        Ok(())
    }

    /// Sends and receives until the operation is complete, sleeping while both sockets would block.
    fn exchange(
        &mut self,
        header: Header,
        request: &Request,
        elements: Elements<'_>,
    ) -> Result<(), CollectiveError> {
        let mut exchange =
            Exchange::new(header, request, &self.identity, elements, &mut self.scratch);
        let Links { next, previous } = &self.links;
        loop {
            self.queue.check_interrupted()?;
            let sent = exchange
                .send(next)
                .map_err(|lost| exchange.mismatch_or(lost, previous))?;
            let received = exchange.receive(previous)?;
            let (unsent, unreceived) = (exchange.has_unsent(), exchange.has_unreceived());
            if !unsent && !unreceived {
                return Ok(());
            }
            if sent || received {
                continue;
            }
            let send_flags = if exchange.has_sendable() {
                PollFlags::OUT
            } else {
                PollFlags::empty()
            };
            // A neighbour may disconnect once its transfer is finished, so poll each only while
            // data is outstanding.
            let mut interests = [
                PollFd::new(next, send_flags | PollFlags::RDHUP),
                PollFd::new(self.queue.wake_event(), PollFlags::IN),
                PollFd::new(previous, PollFlags::IN),
            ];
            // The wake event is in the middle, so that either neighbour can be sliced off.
            let watched = match (unsent, unreceived) {
                (true, true) => &mut interests[..],
                (true, false) => &mut interests[..2],
                (false, _) => &mut interests[1..],
            };
            wait_for(watched, None).map_err(poll_error)?;
            if unsent && interests[0].revents().intersects(hangup_flags()) {
                self.queue.check_interrupted()?;
                let lost = next.peer_lost(next.hangup_error(), format_args!("in {header}"));
                return Err(exchange.mismatch_or(lost, previous));
            }
            if !interests[1].revents().is_empty() {
                self.queue.wake_event().reset();
            }
        }
    }
}

fn poll_error(source: std::io::Error) -> CollectiveError {
    CollectiveError::system("wait for the sockets of the ring", source)
}
