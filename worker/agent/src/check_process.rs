//! Runs the process of a check to its end.

use std::process::Command;
use std::time::Duration;

use convoy_process::{Child, ExitDescription, SpawnError, Spawner};
use tokio::sync::oneshot;
use tokio::time::timeout;

/// Returns how `command` ended, or `None` if it was killed after `time_limit`. Dropping the future
/// kills it too. The command keeps the standard input that it was given.
pub(crate) async fn run(
    spawner: &Spawner,
    command: Command,
    time_limit: Duration,
) -> Result<Option<ExitDescription>, SpawnError> {
    let (sender, exited) = oneshot::channel();
    let child = spawner.spawn_with_input(command, move |exit| {
        // The receiver is gone after a timeout or a cancellation.
        let _ = sender.send(exit.clone());
    })?;
    let _guard = KillOnDrop(child);
    Ok(timeout(time_limit, exited).await.ok().and_then(Result::ok))
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        self.0.begin_stop(Duration::ZERO);
    }
}
