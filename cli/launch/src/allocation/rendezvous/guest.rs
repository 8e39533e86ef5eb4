//! The client side of the rendezvous of a multi-node run: sends this node's `Hello` to the host and
//! waits for the response.

use std::time::Duration;

use anyhow::bail;
use convoy_access::{Access, Role};
use convoy_cli::failure::diagnose;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_output::eprint_line;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::{FIRST_NOTICE_DELAY, HELLO_TIMEOUT, HostResponse, JOIN_TIMEOUT, NOTICE_PERIOD};
use crate::allocation::channel::{Channel, ChannelError};
use crate::allocation::launch_config::{LaunchConfig, RendezvousPoint};
use crate::allocation::roster::Hello;

/// How often a running cluster is announced. Several announcements must arrive while a restarted
/// host is still waiting for more nodes.
const ANNOUNCE_PERIOD: Duration = Duration::from_secs(2);

/// Makes one attempt to join. The inner error is retryable; the outer one is fatal.
pub(super) async fn try_join(
    launch: &LaunchConfig,
    hello: &mut Hello,
) -> anyhow::Result<Result<HostResponse, Diagnostic>> {
    // `reason` is returned if no endpoint answers. Its first value applies if there are no
    // endpoints to try.
    let error = |headline| Diagnostic::error(Code::ALLOCATION, headline);
    let (endpoints, mut reason) = match &launch.rendezvous_point {
        RendezvousPoint::Endpoint(endpoint) => (vec![endpoint.clone()], error(String::new())),
        RendezvousPoint::Slurm(files) => {
            let file = files.endpoints.display();
            let hint = "if the nodes don't share that folder, set --work-dir to a shared one, or \
                        use --rdzv-endpoint and --cluster-key";
            let reason = error(format!(
                "Slurm task 0 has not written its address to {file}"
            ));
            (files.read_endpoints(), reason.hint(hint))
        }
        RendezvousPoint::SingleNode => {
            bail!(Diagnostic::bug(
                "a single-node run tried to join a rendezvous"
            ))
        }
    };
    for endpoint in endpoints {
        let exchange = async {
            let mut channel = connect(&endpoint, &launch.access()?).await?;
            // By default, a node advertises the address from which it reached the host.
            hello.address = launch.address.unwrap_or(channel.local_ip()?);
            launch.access()?.check_listen(hello.address)?;
            channel.send(hello).await?;
            let response = timeout(2 * JOIN_TIMEOUT, channel.receive()).await;
            anyhow::Ok(response.map_err(|elapsed| ChannelError::Io(elapsed.into()))??)
        };
        let error = match exchange.await {
            Ok(response) => return Ok(Ok(response)),
            Err(error) => error,
        };
        // Under Slurm every error is retried: the files may be stale ones from an earlier job with
        // the same id.
        let is_retryable = matches!(error.downcast_ref(), Some(ChannelError::Io(_)))
            || matches!(launch.rendezvous_point, RendezvousPoint::Slurm(_));
        let failure = error
            .downcast_ref()
            .map_or_else(|| diagnose(&error), ChannelError::diagnostic);
        if !is_retryable {
            bail!(failure.context(format!("cannot join the rendezvous at {endpoint}")));
        }
        reason = failure.context(format!("{endpoint} can't be reached"));
    }
    Ok(Err(reason))
}

async fn connect(endpoint: &str, access: &Access) -> Result<Channel, ChannelError> {
    let open =
        async { Channel::open(TcpStream::connect(endpoint).await?, access, Role::Dialer).await };
    let result = timeout(HELLO_TIMEOUT, open).await;
    result.map_err(|elapsed| ChannelError::Io(elapsed.into()))?
}

/// Periodically announces the running cluster in `hello`, in case the host has restarted.
pub(super) async fn announce(endpoint: String, access: Access, hello: Hello) {
    loop {
        sleep(ANNOUNCE_PERIOD).await;
        // The host may be gone for good.
        if let Ok(mut channel) = connect(&endpoint, &access).await {
            let _ = channel.send(&hello).await;
        }
    }
}

/// The time that a guest has waited for its host.
pub(super) struct WaitTimer {
    started: Instant,
    next_notice: Instant,
}

impl WaitTimer {
    pub(super) fn new(started: Instant) -> Self {
        Self {
            started,
            next_notice: started + FIRST_NOTICE_DELAY,
        }
    }

    /// Periodically prints why the node is waiting, and fails after `JOIN_TIMEOUT`.
    pub(super) fn report(
        &mut self,
        launch: &LaunchConfig,
        hello: &Hello,
        reason: &Diagnostic,
    ) -> anyhow::Result<()> {
        let waited = self.started.elapsed();
        if waited >= JOIN_TIMEOUT {
            let seconds = waited.as_secs();
            let headline = format!("could not join the other nodes within {seconds} s");
            let timed_out = || reason.clone().context(headline);
            bail!(hello.problem_on_host().unwrap_or_else(timed_out));
        }
        // Only the last Slurm task prints, to avoid duplicate lines.
        let should_print = launch
            .slurm
            .as_ref()
            .is_none_or(|step| step.task + 1 == step.tasks);
        if should_print && Instant::now() >= self.next_notice {
            self.next_notice = Instant::now() + NOTICE_PERIOD;
            eprint_line(format_args!("waiting for the rendezvous: {reason}"));
        }
        Ok(())
    }
}
