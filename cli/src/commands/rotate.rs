//! `convoy cluster rotate-authority`: replaces the cluster's certificate authority. The leading
//! coordinator does this in steps, each of which the hosts must confirm. This command polls it to
//! advance the rotation, and prints which hosts it is waiting for.

use std::collections::BTreeSet;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{bail, ensure};
use convoy_access::TokenKind;
use convoy_cli::arguments::ClusterFlags;
use convoy_cli::failure::{UsageError, emit};
use convoy_cli::formatting::one_line;
use convoy_client::AccountsClient;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_output::{eprint_line, print_line};
use convoy_proto::v1;

use crate::arguments::RotateArguments;

const POLL_PERIOD: Duration = Duration::from_millis(100);

/// Healthy hosts confirm a step within this time, so pending hosts are listed only after it.
const QUIET_PERIOD: Duration = Duration::from_secs(3);

pub(super) async fn rotate_authority(
    arguments: &RotateArguments,
    flags: &ClusterFlags,
) -> anyhow::Result<ExitCode> {
    let token = flags.caller()?.endpoints().credentials().token();
    ensure!(
        token.is_none_or(|token| token.kind() != TokenKind::Signed),
        UsageError::new(
            "cannot rotate the certificate authority with a token from `convoy token`, which would \
             become invalid during the rotation"
        )
        .hint("use an admin's login")
    );
    let mut request = v1::RotateAuthorityRequest {
        may_begin: true,
        skip_absent_nodes: arguments.skip_absent_nodes,
    };
    // `step` is the description of the current step. `printed` holds the lists of hosts that were
    // already shown, so that each appears once.
    let (mut step, mut step_began, mut printed) = (String::new(), Instant::now(), BTreeSet::new());
    loop {
        // Reread the credentials for each request: the files given by `--credentials` change with
        // each step.
        let reply = AccountsClient::new(flags.caller()?)
            .rotate_authority(request)
            .await?;
        // Only the first request may start a rotation; a later one would otherwise start another
        // after this one has ended. A reply without a step means that the rotation is complete.
        request.may_begin = false;
        if reply.step.is_empty() {
            break;
        }
        if reply.step != step {
            (step, step_began) = (reply.step, Instant::now());
            eprint_line(one_line(&step));
        }
        let skipped = summarize(&reply.skipped_nodes, reply.skipped_count, ", ");
        if reply.skipped_count > 0 && printed.insert(skipped.clone()) {
            emit(
                &Diagnostic::warning(Code::OTHER, format!("skipping {skipped}"))
                    .hint("a node that misses the rotation must join again with a new token"),
            );
        }
        if reply.waiting_count == 0 {
            continue;
        }
        let waits_for = summarize(&reply.waits_for, reply.waiting_count, "\n  ");
        if step_began.elapsed().as_secs() >= u64::from(arguments.timeout) {
            bail!(
                "the rotation is not finished, and the old key may still work; rerun the command to continue. Still waiting for:\n  {waits_for}"
            );
        }
        if step_began.elapsed() >= QUIET_PERIOD && printed.insert(waits_for.clone()) {
            eprint_line(format_args!("waiting for:\n  {waits_for}"));
        }
        tokio::time::sleep(POLL_PERIOD).await;
    }
    print_line(
        "the certificate authority is rotated, and its old key no longer works. Next steps:\n  \
         if this command resumed an interrupted rotation, rotate again, because any key copied \
         after that rotation began still works\n  take a new backup, as earlier ones hold the \
         old key: `convoy cluster backup FILE`\n  give scripts and Prometheus the new \
         authority.pem and a new `convoy token`\n  on Kubernetes, update the Secret: see \
         docs/how-to/rotate-the-authority.md",
    );
    Ok(ExitCode::SUCCESS)
}

/// Joins `listed`, which holds the first items of a list of `count`, and says how many are omitted.
fn summarize(listed: &[String], count: u64, separator: &str) -> String {
    let omitted = count.saturating_sub(listed.len() as u64);
    let rest = (omitted > 0).then(|| format!("and {omitted} more"));
    let items = listed.iter().map(|item| one_line(item));
    Vec::from_iter(items.chain(rest)).join(separator)
}
