//! `convoy token` and `convoy dashboard`: ways in for those who can't compute a proof of the cluster key.

use std::env::var_os;
use std::io::{IsTerminal, stdout};
use std::process::{Command, ExitCode, Stdio};
use std::time::Duration;

use anyhow::Context;
use convoy_access::ClusterKey;
use convoy_access::tokens::{Scope, Tokens};
use convoy_cli::failure::Misuse;
use convoy_cli::moment::now_unix_ms;
use convoy_client::{Caller, CoordinatorsClient};
use convoy_output::{answer, notice};

use super::block_on;
use crate::arguments::{DashboardArguments, TokenArguments};

/// A working day.
const DASHBOARD_HOURS: u32 = 12;

/// What opens a link in the user's browser.
const OPENER: &str = if cfg!(target_os = "macos") {
    "open"
} else {
    "xdg-open"
};

/// Prints a token.
pub(crate) fn token(arguments: &TokenArguments) -> anyhow::Result<ExitCode> {
    let (_, key) = arguments.coordinators.endpoints()?;
    let key = key.ok_or_else(|| {
        let why = "a token is made with the cluster's key: name its file with --cluster-key; a cluster without a key needs no token";
        Misuse(why.to_owned())
    })?;
    answer(issued(&key, arguments.read_only, arguments.hours));
    Ok(ExitCode::SUCCESS)
}

/// Prints the address of the dashboard, and opens it where somebody sits in front of a browser and no token is needed.
pub(crate) fn dashboard(arguments: &DashboardArguments) -> anyhow::Result<ExitCode> {
    let (endpoints, key) = arguments.coordinators.endpoints()?;
    // Every coordinator serves it. The one that leads is there, which is known only by asking.
    let coordinators = CoordinatorsClient::of(Caller::new(endpoints.clone()));
    block_on(async { Ok(coordinators.status().await?) })?;
    let address = endpoints
        .leader()
        .or_else(|| endpoints.addresses().first().cloned());
    let address = address.context("no coordinator is known")?;
    if let Some(key) = key {
        // Not opened from here: on a machine of many, everybody can read the command lines of browsers.
        let token = issued(&key, arguments.read_only, DASHBOARD_HOURS);
        answer(format_args!("{address}/?token={token}"));
        return Ok(ExitCode::SUCCESS);
    }
    let link = format!("{address}/");
    answer(&link);
    if !arguments.print && stdout().is_terminal() && open_in_browser(&link) {
        notice("opened in your browser");
    }
    Ok(ExitCode::SUCCESS)
}

fn issued(key: &ClusterKey, read_only: bool, hours: u32) -> String {
    let scope = if read_only { Scope::Read } else { Scope::Write };
    let now_s = Duration::from_millis(now_unix_ms()).as_secs();
    Tokens::of(key).issue(scope, now_s + u64::from(hours) * 3_600)
}

/// Whether something was there to open the link with.
pub(crate) fn open_in_browser(link: &str) -> bool {
    // Without a screen, browsers of text would take the terminal.
    let has_screen = ["DISPLAY", "WAYLAND_DISPLAY"]
        .iter()
        .any(|name| var_os(name).is_some());
    let mut command = Command::new(OPENER);
    command
        .arg(link)
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::null());
    (has_screen || cfg!(target_os = "macos")) && command.spawn().is_ok()
}
