//! Signals that ask this process to end, and who sent them.
//!
//! Whoever ends many processes at once, as Slurm does at a time limit and systemd by default, sends SIGTERM to children too.
//! Their parent gets it as well, and ends them in order, once they have saved what is worth it: a child leaves the signals of
//! others to a parent that lives.

use std::fmt;
use std::io;
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Signal, getppid};
use signal_hook::iterator::SignalsInfo;
use signal_hook::iterator::exfiltrator::WithOrigin;

/// Signals of one cause come closer together than this: `timeout` tells a process and its group, and both shell and kernel say that a
/// terminal is gone. On a busy machine they are some way apart.
const BURST: Duration = Duration::from_secs(2);

/// A signal that asks a process to end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EndSignal {
    /// The terminal is gone.
    HangUp,
    /// Ctrl-C.
    Interrupt,
    /// `kill`, or who manages the process.
    Terminate,
}

impl EndSignal {
    const ALL: [Self; 3] = [Self::HangUp, Self::Interrupt, Self::Terminate];

    /// Ends this process as the signal would if nobody listened for it.
    pub fn end_process(self) {
        // Fails only for an unknown signal.
        let _ = signal_hook::low_level::emulate_default_handler(self.signal().as_raw());
    }

    /// Whether a terminal sends it to all that were started there.
    fn is_of_terminal(self) -> bool {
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

impl fmt::Display for EndSignal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::HangUp => "SIGHUP",
            Self::Interrupt => "SIGINT",
            Self::Terminate => "SIGTERM",
        })
    }
}

/// One of them that came.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EndRequest {
    /// Which.
    pub signal: EndSignal,
    /// The process that sent it; none where that was the kernel, as for a key at the terminal.
    pub sender: Option<u32>,
    /// When it was heard.
    pub at: Instant,
}

impl EndRequest {
    /// Whether a process whose parent is `parent` should end for it: the parent says so, or is gone. When a parent ends, the kernel
    /// sends what [`die_with_parent`](crate::die_with_parent) asked for in its name.
    #[must_use]
    pub fn counts_for_child_of(&self, parent: Option<u32>) -> bool {
        let Some(parent) = parent else {
            return true;
        };
        let found = getppid().map_or(0, |pid| pid.as_raw_nonzero().get().unsigned_abs());
        found != parent || self.sender == Some(parent)
    }

    /// Whether it is Ctrl-C at the terminal, which the kernel sends once each time that it is pressed.
    fn is_key(&self) -> bool {
        self.signal == EndSignal::Interrupt && self.sender.is_none()
    }
}

/// Tells a signal that somebody sends once more, to be obeyed at once, from one that merely comes twice.
#[derive(Debug, Default)]
pub struct Insistence {
    newest: Option<Instant>,
    /// Whether Ctrl-C was pressed.
    is_pressed: bool,
}

impl Insistence {
    /// Whether this signal, the next one that came, says something new: it is the first, comes clearly after the one before, or is
    /// Ctrl-C pressed again.
    pub fn is_new(&mut self, request: &EndRequest) -> bool {
        let before = self.newest.replace(request.at);
        let apart = before.map(|before| request.at.saturating_duration_since(before));
        let is_pressed_again = request.is_key() && self.is_pressed;
        self.is_pressed |= request.is_key();
        apart.is_none_or(|apart| apart >= BURST) || is_pressed_again
    }
}

/// Tells of each signal that asks this process to end, from a thread of its own. From here on none of them ends it by itself. What the
/// terminal sends stays ignored where whoever started this process had it ignored: SIGHUP by `nohup`, Ctrl-C by a script that runs it in the
/// background, for it is meant for what runs in the foreground then.
///
/// # Errors
/// If the system refuses the signals or the thread.
pub fn hear_end_requests(mut tell: impl FnMut(EndRequest) + Send + 'static) -> io::Result<()> {
    // Without /proc this can't be known, and then the signal is obeyed.
    let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
    let heard = EndSignal::ALL
        .into_iter()
        .filter(|signal| !signal.is_of_terminal() || !is_ignored(&status, signal.signal()))
        .map(|signal| signal.signal().as_raw());
    let mut signals = SignalsInfo::<WithOrigin>::new(heard)?;
    let listen = move || {
        for origin in signals.forever() {
            let known = EndSignal::ALL.into_iter();
            let mut known = known.filter(|known| known.signal().as_raw() == origin.signal);
            if let Some(signal) = known.next() {
                let sender = origin.process.map(|process| process.pid.unsigned_abs());
                tell(EndRequest {
                    signal,
                    sender,
                    at: Instant::now(),
                });
            }
        }
    };
    thread::Builder::new()
        .name("signals".to_owned())
        .spawn(listen)
        .map(drop)
}

/// Whether a process with this status ignores a signal (proc(5): `SigIgn` is a mask in hexadecimal, signal 1 the lowest bit).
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
    fn child_obeys_its_parent_alone_while_that_lives() {
        let from = |sender| EndRequest {
            signal: EndSignal::Terminate,
            sender,
            at: Instant::now(),
        };
        let parent = getppid().unwrap().as_raw_nonzero().get().unsigned_abs();
        assert!(from(Some(parent)).counts_for_child_of(Some(parent)));
        for other in [Some(parent + 1), None] {
            assert!(!from(other).counts_for_child_of(Some(parent)));
            assert!(from(other).counts_for_child_of(None), "it has no parent");
            let gone = Some(u32::MAX);
            assert!(from(other).counts_for_child_of(gone), "its parent is gone");
        }
    }

    /// Which of these signals, each so many milliseconds after the start, say something new.
    fn new(signals: &[(EndSignal, Option<u32>, u64)]) -> Vec<bool> {
        let (start, mut insistence) = (Instant::now(), Insistence::default());
        let is_new = |(signal, sender, at_ms): &(EndSignal, Option<u32>, u64)| {
            insistence.is_new(&EndRequest {
                signal: *signal,
                sender: *sender,
                at: start + Duration::from_millis(*at_ms),
            })
        };
        signals.iter().map(is_new).collect()
    }

    #[test]
    fn signal_that_comes_twice_says_nothing_new_and_a_later_one_does() {
        use EndSignal::{HangUp, Interrupt, Terminate};
        let timeout = [
            (Terminate, Some(7), 0),
            (Terminate, Some(7), 1),
            (Terminate, Some(7), 2_500),
        ];
        assert_eq!(new(&timeout), [true, false, true]);
        let closed_terminal = [(HangUp, Some(7), 0), (HangUp, None, 300)];
        assert_eq!(new(&closed_terminal), [true, false]);
        let passed_on = [
            (Interrupt, None, 0),
            (Interrupt, Some(7), 1),
            (Interrupt, None, 900),
        ];
        assert_eq!(new(&passed_on), [true, false, true], "pressed again");
    }

    #[test]
    fn second_ctrl_c_is_obeyed_however_soon() {
        let pressed = |at_ms| (EndSignal::Interrupt, None, at_ms);
        assert_eq!(new(&[pressed(0), pressed(80)]), [true, true]);
    }
}
