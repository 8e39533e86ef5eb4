//! The side of the rendezvous that connects.

use std::time::Duration;

use anyhow::{Context, anyhow, bail};
use convoy_access::{ClusterKey, Role};
use convoy_output::eprint_line;
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::{Answer, FIRST_NOTICE, HELLO_TIMEOUT, JOIN_TIMEOUT, NOTICE_PERIOD};
use crate::allocation::channel::{Channel, ChannelError};
use crate::allocation::launch::{Launch, Venue};
use crate::allocation::roster::Hello;

/// Several calls fit into the host's last call.
const ANNOUNCE_PERIOD: Duration = Duration::from_secs(2);

/// One attempt. The inner error says why another may succeed.
pub(super) async fn attend(
    launch: &Launch,
    hello: &mut Hello,
) -> anyhow::Result<Result<Answer, String>> {
    let (endpoints, mut obstacle) = match &launch.venue {
        Venue::Endpoint(endpoint) => (vec![endpoint.clone()], String::new()),
        Venue::Slurm(files) => (
            files.read_endpoints(),
            format!(
                "task 0 has not written {}; if the nodes don't share that folder, name one that they do with --work-dir, or use --rdzv-endpoint and --cluster-key",
                files.endpoints.display()
            ),
        ),
        Venue::Alone => bail!("a node that is alone hosts its own rendezvous"),
    };
    for endpoint in endpoints {
        let visit = async {
            let mut channel = connect(&endpoint, launch.rendezvous_key()?).await?;
            hello.address = launch.address.unwrap_or(channel.local_ip()?);
            launch.access()?.check_listen(hello.address)?;
            channel.send(hello).await?;
            let answer = timeout(2 * JOIN_TIMEOUT, channel.receive()).await;
            anyhow::Ok(answer.map_err(|late| ChannelError::Io(late.into()))??)
        };
        let error = match visit.await {
            Ok(answer) => return Ok(Ok(answer)),
            Err(error) => error,
        };
        // The files of a step may be those of an earlier job with its id, until they are replaced.
        let may_pass = matches!(error.downcast_ref(), Some(ChannelError::Io(_)))
            || matches!(launch.venue, Venue::Slurm(_));
        if !may_pass {
            return Err(error).with_context(|| format!("cannot join the rendezvous at {endpoint}"));
        }
        obstacle = format!("{endpoint} can't be reached: {error}");
    }
    Ok(Err(obstacle))
}

async fn connect(endpoint: &str, key: ClusterKey) -> Result<Channel, ChannelError> {
    let open =
        async { Channel::open(TcpStream::connect(endpoint).await?, key, Role::Dialer).await };
    let opened = timeout(HELLO_TIMEOUT, open).await;
    opened.map_err(|late| ChannelError::Io(late.into()))?
}

/// Tells whoever hosts the rendezvous that the cluster in `hello` runs.
pub(super) async fn announce(endpoint: String, key: ClusterKey, hello: Hello) {
    loop {
        sleep(ANNOUNCE_PERIOD).await;
        // The host may be gone for good.
        if let Ok(mut channel) = connect(&endpoint, key.clone()).await {
            let _ = channel.send(&hello).await;
        }
    }
}

/// The time that a guest has waited for its host.
pub(super) struct Waiting {
    began: Instant,
    next_notice: Instant,
}

impl Waiting {
    pub(super) fn new(began: Instant) -> Self {
        Self {
            began,
            next_notice: began + FIRST_NOTICE,
        }
    }

    /// Says now and then what it waits for, and fails once that took too long.
    pub(super) fn report(
        &mut self,
        launch: &Launch,
        hello: &Hello,
        obstacle: &str,
    ) -> anyhow::Result<()> {
        let waited = self.began.elapsed();
        if waited >= JOIN_TIMEOUT {
            let seconds = waited.as_secs();
            return Err(match &hello.problem {
                Some(problem) => anyhow!("on {}: {problem}", hello.host),
                None => anyhow!("no rendezvous within {seconds} s: {obstacle}"),
            });
        }
        // All tasks of a step would say the same.
        let speaks = launch
            .slurm
            .as_ref()
            .is_none_or(|step| step.task + 1 == step.tasks);
        if speaks && Instant::now() >= self.next_notice {
            self.next_notice = Instant::now() + NOTICE_PERIOD;
            eprint_line(format_args!("waiting for the rendezvous: {obstacle}"));
        }
        Ok(())
    }
}
