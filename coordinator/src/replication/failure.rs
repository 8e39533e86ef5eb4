//! Handles a coordinator's fatal errors, including panics of its essential tasks.

use std::panic::AssertUnwindSafe;

use convoy_common::diagnostic::Diagnostic;
use futures::FutureExt as _;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

/// What to do when the coordinator cannot continue: its disk failed, its data folder was replaced
/// by an empty one, or the log has an entry that this build does not understand.
#[derive(Clone, Debug, Default)]
pub(crate) enum FatalErrorHandler {
    /// Abort the process without running destructors, so that nothing buffered gets written.
    #[default]
    Abort,
    /// Send the reason on this channel. The coordinator then stops by itself.
    Notify(mpsc::UnboundedSender<String>),
}

impl FatalErrorHandler {
    /// Notifies `listener` if there is one, and aborts otherwise.
    pub(crate) fn new(listener: Option<mpsc::UnboundedSender<String>>) -> Self {
        listener.map_or(Self::Abort, Self::Notify)
    }

    /// Spawns an essential task. A panic in it is fatal, because the rest of the coordinator would
    /// still appear alive to its peers.
    pub(crate) fn supervise(
        &self,
        task_name: &'static str,
        task: impl Future<Output = ()> + Send + 'static,
    ) -> JoinHandle<()> {
        let fatal_error_handler = self.clone();
        tokio::spawn(async move {
            if AssertUnwindSafe(task).catch_unwind().await.is_err() {
                let bug = Diagnostic::bug(format!("the coordinator's {task_name} panicked"));
                fatal_error_handler.fail(&bug);
            }
        })
    }

    /// Logs `failure`, then aborts or notifies the listener.
    pub(crate) fn fail(&self, failure: &Diagnostic) {
        let reason = failure.to_string();
        tracing::error!(reason, "this coordinator is stopping after a fatal error");
        match self {
            Self::Abort => {
                convoy_output::eprint_line(failure.render());
                std::process::abort();
            }
            Self::Notify(sender) => {
                // The listener may be gone.
                let _ = sender.send(reason);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn panic_is_reported_as_fatal_with_the_task_name() {
        let (sender, mut receiver) = mpsc::unbounded_channel();
        let fatal_error_handler = FatalErrorHandler::new(Some(sender));
        let task = fatal_error_handler.supervise("leader loop", async { panic!("on purpose") });
        task.await.unwrap();
        let reason = receiver.recv().await.unwrap();
        assert!(
            reason.contains("coordinator's leader loop panicked"),
            "{reason}"
        );
        assert!(reason.contains("a bug in Convoy"), "{reason}");
    }
}
