//! `convoy top`: a cluster live on a whole screen.
//!
//! [`state`] is all that is shown and what keys do to it, [`draw`] puts it into a frame; both are pure. [`news`] asks the cluster, and
//! what happens here brings the three together.
//!
//! **Invariant:** the terminal is as it was before, however this ends.

mod draw;
mod news;
mod state;

use std::io::{IsTerminal, stdout};
use std::panic::resume_unwind;
use std::process::ExitCode;
use std::time::Duration;

use anyhow::Context;
use convoy_cli::display::colour;
use convoy_cli::failure::UsageError;
use convoy_cli::timestamps::now_unix_ms;
use convoy_cli::{Interrupt, Interrupts};
use convoy_client::Caller;
use crossterm::event::{Event as Input, EventStream, KeyEventKind};
use futures::StreamExt;
use ratatui::DefaultTerminal;
use tokio::time::{MissedTickBehavior, interval};

use crate::arguments::TopArguments;
use crate::commands::block_on;
use news::Newsroom;
use state::{Top, Wish};

/// The clock and all ages move on with it.
const TICK: Duration = Duration::from_secs(1);

/// Shows the cluster until somebody has seen enough.
pub(crate) fn top(arguments: &TopArguments) -> anyhow::Result<ExitCode> {
    if !stdout().is_terminal() {
        let instead = "`convoy top` needs a terminal; `convoy ps` and `convoy nodes` print once what it shows, `convoy events -f` goes on";
        return Err(UsageError(instead.to_owned()).into());
    }
    let caller = arguments.coordinators.caller()?;
    let job = arguments.job.as_ref().map(ToString::to_string);
    let interrupt = block_on(async {
        // First, so that none of them ends this before the terminal is as it was.
        let interrupts = Interrupts::listen()?;
        let mut screen = Screen::open().context("cannot use the terminal")?;
        show(&mut screen.0, caller, job, interrupts).await
    })?;
    Ok(interrupt.map_or(ExitCode::SUCCESS, |interrupt| {
        ExitCode::from(interrupt.exit_code())
    }))
}

/// The terminal while it is ours.
struct Screen(DefaultTerminal);

impl Screen {
    fn open() -> std::io::Result<Self> {
        // It also has a panic give the terminal back before its message is printed.
        let opened = ratatui::try_init();
        opened.map(Self).inspect_err(|_| give_back())
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        // After a panic that was done before its message, over which the next line would be written if it were done again.
        if !std::thread::panicking() {
            give_back();
        }
    }
}

fn give_back() {
    // Fails where the terminal is gone, which needs nothing back.
    let _ = ratatui::try_restore();
}

async fn show(
    terminal: &mut DefaultTerminal,
    caller: Caller,
    job: Option<String>,
    mut interrupts: Interrupts,
) -> anyhow::Result<Option<Interrupt>> {
    let mut top = Top::new(colour::is_enabled());
    let mut newsroom = Newsroom::open(caller);
    let mut keys = EventStream::new();
    let mut ticks = interval(TICK);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut wish = job.map(|job| top.look_at(job));
    loop {
        match wish.take() {
            Some(Wish::Leave) => return Ok(None),
            Some(Wish::Watch(job)) => newsroom.watch(&job),
            Some(Wish::Cancel(job)) => newsroom.cancel(&job),
            None => {}
        }
        top.now_unix_ms = now_unix_ms();
        terminal.draw(|frame| draw::draw(&mut top, frame))?;
        wish = tokio::select! {
            biased;
            interrupt = interrupts.next() => return Ok(Some(interrupt)),
            input = keys.next() => match input {
                Some(Ok(Input::Key(key))) if key.kind != KeyEventKind::Release => top.press(key),
                // Another size, or words of the terminal that mean nothing here: drawn again.
                Some(Ok(_)) => None,
                Some(Err(error)) => return Err(error).context("cannot read the keyboard"),
                None => return Ok(None),
            },
            news = newsroom.next() => match news {
                Ok(news) => top.hear(news),
                // As if it had happened here: the message was printed already.
                Err(panic) => resume_unwind(panic),
            },
            _ = ticks.tick() => None,
        };
    }
}
