//! Handles Ctrl-C, SIGTERM and SIGHUP in `convoy` commands.

use std::future::pending;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use convoy_process::{ShutdownRequest, ShutdownSignal, SignalDebouncer, listen_for_shutdown};
use tokio::sync::mpsc;

/// Set once [`Interrupts`] handles the signals. Needed because a handler can't be removed.
static HAS_INTERRUPTS_LISTENER: AtomicBool = AtomicBool::new(false);

/// Makes a signal call `explain` and then terminate the process as usual, until
/// [`Interrupts::listen`] takes over. Only the first call has an effect.
pub(crate) fn before_signal_exit(explain: fn(Interrupt)) {
    static LISTENER: Once = Once::new();
    let on_signal = move |request: ShutdownRequest| {
        if !HAS_INTERRUPTS_LISTENER.load(Ordering::SeqCst) {
            explain(request.signal.into());
            request.signal.terminate_process();
        }
    };
    // Without a listener, only the explanation is lost.
    LISTENER.call_once(|| drop(listen_for_shutdown(on_signal)));
}

/// The reason why a run is asked to stop.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interrupt {
    /// Ctrl-C.
    Keyboard,
    /// SIGTERM, from `kill` or a process manager.
    Terminate,
    /// SIGHUP: the terminal was closed.
    HangUp,
    /// The run has reached `--pause-after-epoch`.
    Planned,
}

impl Interrupt {
    /// A description for the user.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Keyboard => "interrupted from the keyboard (Ctrl-C)",
            Self::Terminate => "asked to terminate (SIGTERM)",
            Self::HangUp => "the terminal was closed (SIGHUP)",
            Self::Planned => "paused as --pause-after-epoch asked",
        }
    }

    /// For a signal, 128 plus its number, as in shells.
    pub fn exit_code(self) -> u8 {
        match self {
            Self::Keyboard => 130,
            Self::Terminate => 143,
            Self::HangUp => 129,
            Self::Planned => 0,
        }
    }
}

impl From<ShutdownSignal> for Interrupt {
    fn from(signal: ShutdownSignal) -> Self {
        match signal {
            ShutdownSignal::Interrupt => Self::Keyboard,
            ShutdownSignal::Terminate => Self::Terminate,
            ShutdownSignal::HangUp => Self::HangUp,
        }
    }
}

/// Receives signals. Once this is created, they no longer terminate the process.
pub struct Interrupts {
    requests: mpsc::UnboundedReceiver<ShutdownRequest>,
    debouncer: SignalDebouncer,
}

impl Interrupts {
    /// Installs the signal handlers.
    pub fn listen() -> anyhow::Result<Self> {
        let (sender, requests) = mpsc::unbounded_channel();
        let on_signal = move |request| {
            // The receiver may have been dropped.
            let _ = sender.send(request);
        };
        listen_for_shutdown(on_signal).context("cannot listen for signals")?;
        HAS_INTERRUPTS_LISTENER.store(true, Ordering::SeqCst);
        Ok(Self {
            requests,
            debouncer: SignalDebouncer::default(),
        })
    }

    /// Waits for the next signal. A burst counts as one, except for repeated Ctrl-C. Cancel safe.
    pub async fn next(&mut self) -> Interrupt {
        while let Some(request) = self.requests.recv().await {
            if self.debouncer.is_new(&request) {
                return request.signal.into();
            }
        }
        // Not reached in practice: the listener thread never exits.
        pending().await
    }
}
