//! Ctrl-C and its kin.

use std::future::pending;
use std::sync::Once;
use std::sync::atomic::{AtomicBool, Ordering};

use anyhow::Context;
use convoy_process::{ShutdownRequest, ShutdownSignal, SignalDebouncer, listen_for_shutdown};
use tokio::sync::mpsc;

/// Whether [`Interrupts`] decides what a signal does. A handler can't be removed again.
static IS_TAKEN_OVER: AtomicBool = AtomicBool::new(false);

/// Until [`Interrupts::listen`], a signal calls `explain` before it ends the process as usual. Only
/// the first call counts.
pub(crate) fn before_ending(explain: fn(Interrupt)) {
    static LISTENER: Once = Once::new();
    let end = move |request: ShutdownRequest| {
        if !IS_TAKEN_OVER.load(Ordering::SeqCst) {
            explain(request.signal.into());
            request.signal.terminate_process();
        }
    };
    // Without a listener, only the explanation is lost.
    LISTENER.call_once(|| drop(listen_for_shutdown(end)));
}

/// Someone wants the run to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Interrupt {
    /// Ctrl-C.
    Keyboard,
    /// `kill`, or who manages this process.
    Terminate,
    /// The terminal is gone.
    HangUp,
    /// The run has reached `--pause-after-epoch`.
    Planned,
}

impl Interrupt {
    /// Why the job ends, or its run.
    pub fn reason(self) -> &'static str {
        match self {
            Self::Keyboard => "interrupted from the keyboard (Ctrl-C)",
            Self::Terminate => "asked to terminate (SIGTERM)",
            Self::HangUp => "the terminal was closed (SIGHUP)",
            Self::Planned => "paused as --pause-after-epoch asked",
        }
    }

    /// For a signal, 128 and its number, as shells have it.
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

/// Waits for signals; from its creation on they no longer end the process.
pub struct Interrupts {
    requests: mpsc::UnboundedReceiver<ShutdownRequest>,
    insistence: SignalDebouncer,
}

impl Interrupts {
    /// Takes over the signals.
    pub fn listen() -> anyhow::Result<Self> {
        let (told, requests) = mpsc::unbounded_channel();
        let tell = move |request| {
            // Nobody may wait for them any more.
            let _ = told.send(request);
        };
        listen_for_shutdown(tell).context("cannot listen for signals")?;
        IS_TAKEN_OVER.store(true, Ordering::SeqCst);
        Ok(Self {
            requests,
            insistence: SignalDebouncer::default(),
        })
    }

    /// The next one that says something new: the first, and whoever insists. Cancelling the wait loses nothing.
    pub async fn next(&mut self) -> Interrupt {
        while let Some(request) = self.requests.recv().await {
            if self.insistence.is_new(&request) {
                return request.signal.into();
            }
        }
        // The thread that listens never ends.
        pending().await
    }
}
