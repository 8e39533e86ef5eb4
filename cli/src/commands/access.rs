//! `convoy token` and `convoy dashboard`: tokens for browsers and scripts.

use std::env::var_os;
use std::io::{IsTerminal, stdout};
use std::path::Path;
use std::process::{Command, ExitCode, Stdio};

use convoy_access::tokens::{KeyTokens, Scope};
use convoy_access::unix_seconds;
use convoy_cli::Interrupts;
use convoy_cli::failure::UsageError;
use convoy_client::{AccountsClient, Caller, CoordinatorsClient};
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;

use super::block_on;
use super::users::answering;
use crate::archive::Archive;
use crate::arguments::{DashboardArguments, TokenArguments};
use crate::job_place::is_unreachable;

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
    let request = v1::IssueTokenRequest {
        for_nodes: arguments.for_agents,
        ..request(arguments.read_only, arguments.hours)
    };
    let token = issue(&arguments.coordinators.caller()?, request)?;
    print_line(token.ok_or_else(|| {
        let why = "a token needs `convoy login` first, or the cluster's key with --cluster-key; a cluster without a key needs no token";
        UsageError(why.to_owned())
    })?);
    Ok(ExitCode::SUCCESS)
}

/// Prints the address of the dashboard, and opens it where somebody sits in front of a browser and no token is needed.
pub(crate) fn dashboard(arguments: &DashboardArguments) -> anyhow::Result<ExitCode> {
    let place = &arguments.place;
    if let Some(work_dir) = &place.work_dir {
        return block_on(serve_runs(work_dir));
    }
    // Scripts that ask for a cluster's address must not wait for ever.
    let runs = place.runs().filter(|_| place.has_runs());
    let is_watched = !arguments.print && stdout().is_terminal();
    let mut endpoints = place.coordinators.endpoints()?;
    if runs.is_some() {
        endpoints = endpoints.with_fail_fast();
    }
    // Every coordinator serves it. The one that leads is there, which is known only by asking.
    let coordinators = CoordinatorsClient::new(Caller::new(endpoints.clone()));
    match (block_on(async { Ok(coordinators.status().await) })?, runs) {
        (Err(error), Some(work_dir)) if is_unreachable(&error) => {
            if is_watched {
                return block_on(serve_runs(work_dir));
            }
            let hint = format!(
                "no cluster answers; --work-dir {} shows the runs of this machine",
                work_dir.display()
            );
            return Err(anyhow::Error::from(error).context(hint));
        }
        (status, _) => status?,
    };
    let caller = Caller::new(endpoints);
    let address = match caller.endpoints().credentials().fingerprint() {
        Some(_) => answering(&caller).with_https(),
        None => answering(&caller),
    };
    if let Some(token) = issue(&caller, request(arguments.read_only, DASHBOARD_HOURS))? {
        // Not opened from here: on a machine of many, everybody can read the command lines of browsers.
        print_line(format_args!("{address}/?token={token}"));
        return Ok(ExitCode::SUCCESS);
    }
    let link = format!("{address}/");
    print_line(&link);
    if is_watched && open_in_browser(&link) {
        eprint_line("opened in your browser");
    }
    Ok(ExitCode::SUCCESS)
}

/// Serves the ended runs of this machine until it is interrupted.
async fn serve_runs(work_dir: &Path) -> anyhow::Result<ExitCode> {
    let mut interrupts = Interrupts::listen()?;
    let archive = Archive::open(work_dir).await?;
    eprint_line(format_args!(
        "showing the ended runs in {} until Ctrl-C",
        work_dir.display()
    ));
    print_line(archive.link(unix_seconds() + u64::from(DASHBOARD_HOURS) * 3_600));
    interrupts.next().await;
    archive.close().await;
    Ok(ExitCode::SUCCESS)
}

fn request(read_only: bool, hours: u32) -> v1::IssueTokenRequest {
    v1::IssueTokenRequest {
        lifetime_s: u64::from(hours) * 3_600,
        read_only,
        for_nodes: false,
    }
}

/// From a coordinator for a user, or else made with the cluster key; none without credentials.
fn issue(caller: &Caller, request: v1::IssueTokenRequest) -> anyhow::Result<Option<String>> {
    let credentials = caller.endpoints().credentials();
    if credentials.fingerprint().is_some() {
        let token = block_on(async {
            Ok(AccountsClient::new(caller.clone())
                .issue_token(request)
                .await?)
        })?;
        return Ok(Some(token.expose().to_owned()));
    }
    let scope = if request.read_only {
        Scope::Read
    } else {
        Scope::Write
    };
    Ok(credentials
        .key()
        .map(|key| KeyTokens::new(key).issue(scope, unix_seconds() + request.lifetime_s)))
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
