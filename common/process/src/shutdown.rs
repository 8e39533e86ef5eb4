//! Receives shutdown signals (SIGHUP, SIGINT, SIGTERM) together with their sender.
//!
//! Slurm at a time limit, and systemd by default, send SIGTERM to a parent and its children at
//! once. The parent should stop its children gracefully, after they have saved their state. So
//! while its parent is alive, a worker ignores signals from other senders.

use std::fmt;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Signal, getppid};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;

/// Signals closer together than this count as one. `timeout` signals both a process and its group,
/// and both the shell and the kernel send SIGHUP; on a busy machine such duplicates arrive some
/// time apart.
const DUPLICATE_WINDOW: Duration = Duration::from_secs(2);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ShutdownSignal {
    /// The terminal is gone.
    HangUp,
    /// Ctrl-C.
    Interrupt,
    /// From `kill` or a process manager.
    Terminate,
}

impl ShutdownSignal {
    const ALL: [Self; 3] = [Self::HangUp, Self::Interrupt, Self::Terminate];

    /// Terminates this process as the signal's default handler would.
    pub fn terminate_process(self) {
        // Fails only for an unknown signal.
        let _ = signal_hook::low_level::emulate_default_handler(self.signal().as_raw());
    }

    /// Whether a terminal sends this signal to all processes started in it.
    fn is_terminal_signal(self) -> bool {
        match self {
            Self::HangUp | Self::Interrupt => true,
            Self::Terminate => false,
        }
    }

    fn signal(self) -> Signal {
        match self {
            Self::HangUp => Signal::HUP,
            Self::Interrupt => Signal::INT,
            Self::Terminate => Signal::TERM,
        }
    }
}

impl fmt::Display for ShutdownSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::HangUp => "SIGHUP",
            Self::Interrupt => "SIGINT",
            Self::Terminate => "SIGTERM",
        })
    }
}

/// A received shutdown signal.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ShutdownRequest {
    pub signal: ShutdownSignal,
    /// The sender's pid; `None` for the kernel, as with Ctrl-C.
    pub sender: Option<u32>,
    pub received_at: Instant,
}

impl ShutdownRequest {
    /// Whether this process, as a child of `parent`, should obey the signal. It should if the
    /// parent sent the signal or has died, or if no parent is given. The signal requested by
    /// [`die_with_parent`](crate::die_with_parent) also has the parent as its sender.
    #[must_use]
    pub fn applies_to_child_of(&self, parent: Option<u32>) -> bool {
        let Some(parent) = parent else {
            return true;
        };
        let current_parent = getppid().map_or(0, |pid| pid.as_raw_nonzero().get().unsigned_abs());
        current_parent != parent || self.sender == Some(parent)
    }

    /// Whether the signal came from Ctrl-C. The kernel sends exactly one per key press, so it is
    /// never a duplicate.
    fn is_ctrl_c(&self) -> bool {
        self.signal == ShutdownSignal::Interrupt && self.sender.is_none()
    }
}

/// Distinguishes a deliberately repeated signal, which demands an immediate exit, from a duplicate.
#[derive(Debug, Default)]
pub struct SignalDebouncer {
    last_signal_at: Option<Instant>,
    saw_ctrl_c: bool,
}

impl SignalDebouncer {
    /// Records a signal. Returns true if it is the first, arrives well after the previous one, or
    /// is a repeated Ctrl-C.
    pub fn is_new(&mut self, request: &ShutdownRequest) -> bool {
        let previous = self.last_signal_at.replace(request.received_at);
        let gap = previous.map(|previous| request.received_at.saturating_duration_since(previous));
        let is_pressed_again = request.is_ctrl_c() && self.saw_ctrl_c;
        self.saw_ctrl_c |= request.is_ctrl_c();
        gap.is_none_or(|gap| gap >= DUPLICATE_WINDOW) || is_pressed_again
    }
}

/// Replaces the default action of the shutdown signals with a call of `on_request` on a dedicated
/// thread. Terminal signals that were ignored at startup stay ignored: SIGHUP under `nohup`, and
/// SIGINT in a script's background job, where Ctrl-C is meant for the foreground.
///
/// # Errors
/// If the handlers can't be installed or the thread can't be started.
pub fn listen_for_shutdown(
    mut on_request: impl FnMut(ShutdownRequest) + Send + 'static,
) -> io::Result<()> {
    // Without /proc, assume that no signal is ignored.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let handled = ShutdownSignal::ALL
        .into_iter()
        .filter(|signal| !signal.is_terminal_signal() || !is_ignored(&status, signal.signal()))
        .map(|signal| signal.signal().as_raw());
    let mut signals = SignalsInfo::<WithOrigin>::new(handled)?;
    let listen = move || {
        for origin in signals.forever() {
            let is_received = |signal: &ShutdownSignal| signal.signal().as_raw() == origin.signal;
            if let Some(signal) = ShutdownSignal::ALL.into_iter().find(is_received) {
                let sender = origin.process.map(|process| process.pid.unsigned_abs());
                on_request(ShutdownRequest {
                    signal,
                    sender,
                    received_at: Instant::now(),
                });
            }
        }
    };
    thread::Builder::new()
        .name("signals".to_owned())
        .spawn(listen)
        .map(drop)
}

/// Whether a process with this status ignores a signal (proc(5): `SigIgn` is a mask in hexadecimal,
/// signal 1 the lowest bit).
fn is_ignored(status: &str, signal: Signal) -> bool {
    let mask = status
        .lines()
        .find_map(|line| line.strip_prefix("SigIgn:"))
        .and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal.as_raw() - 1) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_read_from_the_status() {
        let nohup =
            "Name:\tconvoy\nSigBlk:\tffffffffffffffff\nSigIgn:\t0000000000001001\nSigCgt:\t0\n";
        assert!(is_ignored(nohup, Signal::HUP));
        assert!(is_ignored(nohup, Signal::PIPE));
        assert!(!is_ignored(nohup, Signal::INT));
        assert!(!is_ignored("", Signal::HUP));
    }

    #[test]
    fn child_obeys_only_its_parent_while_the_parent_is_alive() {
        let from = |sender| ShutdownRequest {
            signal: ShutdownSignal::Terminate,
            sender,
            received_at: Instant::now(),
        };
        let parent = getppid().unwrap().as_raw_nonzero().get().unsigned_abs();
        assert!(from(Some(parent)).applies_to_child_of(Some(parent)));
        for other in [Some(parent + 1), None] {
            assert!(!from(other).applies_to_child_of(Some(parent)));
            assert!(from(other).applies_to_child_of(None), "it has no parent");
            let dead_parent = Some(u32::MAX);
            assert!(
                from(other).applies_to_child_of(dead_parent),
                "its parent is gone"
            );
        }
    }

    /// Returns `is_new` for each (signal, sender, milliseconds since the start).
    fn debounce(signals: &[(ShutdownSignal, Option<u32>, u64)]) -> Vec<bool> {
        let (start, mut debouncer) = (Instant::now(), SignalDebouncer::default());
        let is_new = |(signal, sender, at_ms): &(ShutdownSignal, Option<u32>, u64)| {
            debouncer.is_new(&ShutdownRequest {
                signal: *signal,
                sender: *sender,
                received_at: start + Duration::from_millis(*at_ms),
            })
        };
        signals.iter().map(is_new).collect()
    }

    #[test]
    fn duplicate_signal_is_ignored_but_a_later_one_counts() {
        use ShutdownSignal::{HangUp, Interrupt, Terminate};
        let timeout = [
            (Terminate, Some(7), 0),
            (Terminate, Some(7), 1),
            (Terminate, Some(7), 2_500),
        ];
        assert_eq!(debounce(&timeout), [true, false, true]);
        let closed_terminal = [(HangUp, Some(7), 0), (HangUp, None, 300)];
        assert_eq!(debounce(&closed_terminal), [true, false]);
        let forwarded = [
            (Interrupt, None, 0),
            (Interrupt, Some(7), 1),
            (Interrupt, None, 900),
        ];
        assert_eq!(debounce(&forwarded), [true, false, true], "pressed again");
    }

    #[test]
    fn second_ctrl_c_is_obeyed_however_soon() {
        let pressed = |at_ms| (ShutdownSignal::Interrupt, None, at_ms);
        assert_eq!(debounce(&[pressed(0), pressed(80)]), [true, true]);
    }
}
