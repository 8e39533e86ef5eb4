//! The result of a check, and how those of many nodes are condensed.

use std::collections::BTreeSet;

use convoy_cli::formatting::one_line;
use serde::{Deserialize, Serialize};

/// A node's findings must fit into one message of the rendezvous.
const MAX_CHARS: usize = 4_000;
const MAX_NAMED_HOSTS: usize = 4;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Severity {
    Ok,
    /// Training works, but not all of it or not at its best.
    Note,
    Problem,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Finding {
    pub(crate) severity: Severity,
    pub(crate) subject: String,
    pub(crate) found: String,
    /// The fix; empty if all is well.
    pub(crate) hint: String,
}

impl Finding {
    pub(crate) fn new(subject: &str, found: impl AsRef<str>) -> Self {
        Self {
            severity: Severity::Ok,
            subject: subject.to_owned(),
            found: one_line(found.as_ref()).chars().take(MAX_CHARS).collect(),
            hint: String::new(),
        }
    }

    pub(crate) fn note(mut self, hint: &str) -> Self {
        (self.severity, self.hint) = (Severity::Note, hint.to_owned());
        self
    }

    pub(crate) fn problem(mut self, hint: &str) -> Self {
        (self.severity, self.hint) = (Severity::Problem, hint.to_owned());
        self
    }

    /// Prints a warning unless all is well.
    pub(crate) fn warn(&self) {
        if self.severity != Severity::Ok {
            convoy_output::eprint_line(format_args!("warning: {}; {}", self.found, self.hint));
        }
    }
}

/// Keeps the first finding of each subject and hint, and adds the hosts. Problems come last.
pub(crate) fn merge(mut findings: Vec<(&str, Finding)>) -> Vec<Finding> {
    let key = |one: &Finding| (one.severity, one.subject.to_lowercase(), one.hint.clone());
    findings.sort_by_cached_key(|(_, finding)| key(finding));
    let merge_group = |group: &[(&str, Finding)]| {
        let mut first = group[0].1.clone();
        let equal = group.iter().filter(|(_, one)| one.found == first.found);
        let equal = BTreeSet::from_iter(equal.map(|(host, _)| *host));
        let others = &BTreeSet::from_iter(group.iter().map(|(host, _)| *host)) - &equal;
        first.found += &match others.is_empty() {
            true => format!(" [{}]", list(&equal)),
            false => format!(" [{}; details differ on {}]", list(&equal), list(&others)),
        };
        first
    };
    let groups = findings.chunk_by(|(_, one), (_, other)| key(one) == key(other));
    groups.map(merge_group).collect()
}

fn list(hosts: &BTreeSet<&str>) -> String {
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
    fn many_hosts_share_a_line_and_the_one_with_a_problem_gets_its_own() {
        let space = |found| Finding::new("space", found);
        let mut findings = vec![("h", space("0 GB").problem("make room"))];
        findings.extend(["a", "a", "b", "c", "d", "e", "f"].map(|host| (host, space("9 GB"))));
        findings.push(("g", space("8 GB")));
        let lines = Vec::from_iter(merge(findings).into_iter().map(|finding| finding.found));
        assert_eq!(
            lines,
            [
                "9 GB [a, b, c, d and 2 more; details differ on g]",
                "0 GB [h]"
            ]
        );
    }
}
