//! The result of a node check, and the merging of many nodes' results into a few lines.

use std::collections::BTreeSet;

use convoy_cli::failure::emit;
use convoy_cli::formatting::one_line;
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use serde::{Deserialize, Serialize};

/// Messages are cut to this length, because all of a node's findings must fit into the one message
/// that it sends when the nodes of a run meet.
const MAX_CHARS: usize = 4_000;
const MAX_NAMED_HOSTS: usize = 4;

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Finding {
    /// What was checked, in a word.
    pub subject: String,
    /// A note if all is well. A warning if training works, but with missing features or reduced
    /// performance.
    pub diagnostic: Diagnostic,
}

impl Finding {
    /// A finding that all is well.
    pub fn new(subject: &str, message: impl AsRef<str>) -> Self {
        let headline = String::from_iter(one_line(message.as_ref()).chars().take(MAX_CHARS));
        Self {
            subject: subject.to_owned(),
            diagnostic: Diagnostic::note(headline),
        }
    }

    pub fn warning(self, code: Code, hint: &str) -> Self {
        self.with_verdict(Severity::Warning, code, hint)
    }

    pub fn problem(self, code: Code, hint: &str) -> Self {
        self.with_verdict(Severity::Error, code, hint)
    }

    fn with_verdict(mut self, severity: Severity, code: Code, hint: &str) -> Self {
        self.diagnostic = Diagnostic::new(severity, code, self.diagnostic.headline).hint(hint);
        self
    }

    pub fn is_ok(&self) -> bool {
        self.diagnostic.severity == Severity::Note
    }

    pub fn is_problem(&self) -> bool {
        self.diagnostic.severity >= Severity::Error
    }

    /// Prints a warning unless all is well. A run starts even after a problem.
    pub(crate) fn warn(&self) {
        if !self.is_ok() {
            emit(&self.diagnostic.clone().with_severity(Severity::Warning));
        }
    }
}

/// Merges (host, finding) pairs with the same severity, subject and hint, keeping the first message
/// and appending the hosts. Problems sort last.
pub(crate) fn merge(mut findings: Vec<(&str, Finding)>) -> Vec<Finding> {
    let key = |entry: &Finding| {
        (
            entry.diagnostic.severity,
            entry.subject.to_lowercase(),
            entry.diagnostic.hints.clone(),
        )
    };
    findings.sort_by_cached_key(|(_, finding)| key(finding));
    let merge_group = |group: &[(&str, Finding)]| {
        let mut first = group[0].1.clone();
        let identical = group
            .iter()
            .filter(|(_, entry)| entry.diagnostic.headline == first.diagnostic.headline);
        let identical = BTreeSet::from_iter(identical.map(|(host, _)| *host));
        let others = &BTreeSet::from_iter(group.iter().map(|(host, _)| *host)) - &identical;
        first.diagnostic.headline += &match others.is_empty() {
            true => format!(" [{}]", format_hosts(&identical)),
            false => format!(
                " [{}; details differ on {}]",
                format_hosts(&identical),
                format_hosts(&others)
            ),
        };
        first
    };
    let groups = findings.chunk_by(|(_, entry), (_, other)| key(entry) == key(other));
    groups.map(merge_group).collect()
}

fn format_hosts(hosts: &BTreeSet<&str>) -> String {
    let named = Vec::from_iter(hosts.iter().copied().take(MAX_NAMED_HOSTS)).join(", ");
    match hosts.len().saturating_sub(MAX_NAMED_HOSTS) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn equal_findings_are_merged_and_a_problem_gets_its_own_line() {
        let space = |message| Finding::new("space", message);
        let mut findings = vec![("h", space("0 GB").problem(Code::OTHER, "make room"))];
        findings.extend(["a", "a", "b", "c", "d", "e", "f"].map(|host| (host, space("9 GB"))));
        findings.push(("g", space("8 GB")));
        let lines = Vec::from_iter(
            merge(findings)
                .into_iter()
                .map(|finding| finding.diagnostic.headline),
        );
        assert_eq!(
            lines,
            [
                "9 GB [a, b, c, d and 2 more; details differ on g]",
                "0 GB [h]"
            ]
        );
    }
}
