//! `convoy token` and `convoy dashboard`: tokens for browsers and scripts.

use std::io::{IsTerminal, stdout};
use std::path::Path;
use std::process::ExitCode;

use convoy_access::tokens::{KeyTokens, Scope};
use convoy_access::unix_seconds;
use convoy_cli::Interrupts;
use convoy_cli::browser::open_in_browser;
use convoy_cli::failure::UsageError;
use convoy_client::{AccountsClient, Caller, CoordinatorsClient};
use convoy_launch::archive::Archive;
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;

use super::block_on;
use super::users::current_coordinator;
use crate::arguments::{DashboardArguments, TokenArguments};
use crate::job_locator::is_unreachable;

/// The lifetime of a dashboard token: long enough for a working day.
const DASHBOARD_TOKEN_HOURS: u32 = 12;

/// Prints a token.
pub(crate) fn token(arguments: &TokenArguments) -> anyhow::Result<ExitCode> {
    let request = v1::IssueTokenRequest {
        for_nodes: arguments.for_agents,
        ..token_request(arguments.read_only, arguments.hours)
    };
    let token = issue_token(&arguments.coordinators.caller()?, request)?;
    print_line(token.ok_or_else(|| {
        let reason = "to get a token, run `convoy login` first, or pass the cluster's key with --cluster-key. A cluster without a key needs no token";
        UsageError::new(reason.to_owned())
    })?);
    Ok(ExitCode::SUCCESS)
}

/// Prints the dashboard's URL. In an interactive session also opens it, unless it contains a token.
pub(crate) fn dashboard(arguments: &DashboardArguments) -> anyhow::Result<ExitCode> {
    let locator = &arguments.locator;
    if let Some(work_dir) = &locator.work_dir {
        return block_on(serve_runs(work_dir));
    }
    // Fall back to serving local runs only interactively: a script that wants the URL must not
    // block.
    let runs_dir = locator.runs_dir().filter(|_| locator.has_runs());
    let is_interactive = !arguments.print && stdout().is_terminal();
    let mut endpoints = locator.coordinators.endpoints()?;
    if runs_dir.is_some() {
        endpoints = endpoints.with_fail_fast();
    }
    // Any coordinator serves the dashboard, but may be down. A status request finds the leader,
    // whose address is then used.
    let coordinators = CoordinatorsClient::new(Caller::new(endpoints.clone()));
    // The status itself is not needed, only whether the request succeeds.
    match (
        block_on(async { Ok(coordinators.status().await) })?,
        runs_dir,
    ) {
        (Err(error), Some(work_dir)) if is_unreachable(&error) => {
            if is_interactive {
                return block_on(serve_runs(work_dir));
            }
            let hint = format!("use --work-dir {} to show local runs", work_dir.display());
            let diagnostic = error.diagnostic().context("no cluster is reachable");
            return Err(diagnostic.hint(hint).into());
        }
        (status, _) => status?,
    };
    let caller = Caller::new(endpoints);
    // Credentials with the fingerprint of a certificate authority mean that the cluster uses TLS.
    let address = match caller.endpoints().credentials().fingerprint() {
        Some(_) => current_coordinator(&caller).with_https(),
        None => current_coordinator(&caller),
    };
    if let Some(token) = issue_token(
        &caller,
        token_request(arguments.read_only, DASHBOARD_TOKEN_HOURS),
    )? {
        // Don't open it: on a shared machine, other users could read the token from the browser's
        // command line.
        print_line(format_args!("{address}/?token={token}"));
        return Ok(ExitCode::SUCCESS);
    }
    let url = format!("{address}/");
    print_line(&url);
    if is_interactive && open_in_browser(&url) {
        eprint_line("opened in your browser");
    }
    Ok(ExitCode::SUCCESS)
}

/// Serves the ended runs of this machine until it is interrupted.
async fn serve_runs(work_dir: &Path) -> anyhow::Result<ExitCode> {
    let mut interrupts = Interrupts::listen()?;
    let archive = Archive::open(work_dir).await?;
    eprint_line(format_args!(
        "showing past runs in {} until Ctrl-C",
        work_dir.display()
    ));
    print_line(archive.dashboard_url(unix_seconds() + u64::from(DASHBOARD_TOKEN_HOURS) * 3_600));
    interrupts.next().await;
    archive.close().await;
    Ok(ExitCode::SUCCESS)
}

fn token_request(read_only: bool, hours: u32) -> v1::IssueTokenRequest {
    v1::IssueTokenRequest {
        lifetime_s: u64::from(hours) * 3_600,
        read_only,
        for_nodes: false,
    }
}

/// Requests a token from a coordinator if the user is logged in, or else signs one with the cluster
/// key. `None` without credentials.
fn issue_token(caller: &Caller, request: v1::IssueTokenRequest) -> anyhow::Result<Option<String>> {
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
