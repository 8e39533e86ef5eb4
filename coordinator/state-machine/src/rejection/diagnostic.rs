//! The codes of the rejections that users meet, and the advice for them.

#![expect(
    clippy::wildcard_enum_match_arm,
    reason = "most rejections go only to agents and workers"
)]

use convoy_common::accounts::AccountError;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::limits::MAX_DATA_SHARDS;
use convoy_common::spec::{PORTING_HINT, WorkerCountError};

use super::Rejection;

impl Rejection {
    /// The rejection as users see it, with its advice as a hint.
    #[must_use]
    pub fn diagnostic(&self) -> Diagnostic {
        if let Self::Workers { name, reason } = self {
            return worker_count_diagnostic(name, *reason);
        }
        let (text, advice) = (self.to_string(), self.advice());
        if advice.is_empty() {
            return Diagnostic::error(self.code(), text);
        }
        let headline = text.strip_suffix(&advice).unwrap_or(&text);
        Diagnostic::error(self.code(), headline.trim_end_matches([':', ';', ' '])).hint(advice)
    }

    /// What the user can do, or an empty string. Many messages end with it, for the clients and
    /// logs that show only text.
    pub(super) fn advice(&self) -> String {
        match self {
            Self::UnknownJob { .. } => "`convoy ps --all` lists all jobs".into(),
            Self::UnknownNode { .. } => "`convoy nodes` lists all nodes".into(),
            Self::NotOwner { .. } => "ask its owner or an admin".into(),
            Self::TooManyOpenJobs { .. } => "wait for one to end or cancel one".into(),
            Self::Storage(limit) => limit.advice().into(),
            Self::JobOver { job, .. } | Self::WrongPhase { job, .. } => {
                format!("run `convoy describe {job}` for details")
            }
            Self::JobNotOver { job, .. } => {
                format!("wait for it to end, or cancel it with `convoy cancel {job}`")
            }
            Self::JobRemoved { .. } => "submit its spec again to run it from the start".into(),
            Self::CommandNotResizable => PORTING_HINT.into(),
            Self::CommandNotResumable { job } => {
                format!("to stop it for good, run `convoy cancel {job}`")
            }
            Self::PriorityNotAllowed { .. } => "ask an admin to run `convoy limit set`".into(),
            Self::JobHasWorkers { .. } => {
                "pause or cancel it before restarting it from step 0".into()
            }
            Self::TooManyAnnotations { .. } | Self::TooManyReplicas { .. } => {
                "remove one first".into()
            }
            Self::ClusterVersionNeeded { .. } => {
                "upgrade any coordinator that runs an older release".into()
            }
            Self::ReplicaTooOld { .. } => "upgrade it first".into(),
            Self::NodeIsAlive { .. } => "drain the node and stop its agent first".into(),
            Self::NodeHasWorkers { .. } => "try again in a few seconds".into(),
            Self::NodeHasLastCopies { node, .. } => {
                format!(
                    "start its agent and run `convoy drain {node} --wait`, or accept the loss with \
                     `convoy forget {node} --force`"
                )
            }
            _ => String::new(),
        }
    }

    fn code(&self) -> Code {
        match self {
            Self::UnknownJob { .. } => Code::UNKNOWN_JOB,
            Self::UnknownNode { .. } => Code::UNKNOWN_NODE,
            Self::NotOwner { .. } => Code::ACCESS_DENIED,
            Self::InvalidName { .. } | Self::TextLength { .. } => Code::INVALID_VALUE,
            Self::Range(_) => Code::WORKER_COUNT,
            Self::CommandNotResizable | Self::CommandNotResumable { .. } => Code::WRONG_JOB_KIND,
            Self::TooManyRequirements { .. }
            | Self::TooManyOpenJobs { .. }
            | Self::Storage(_)
            | Self::PriorityNotAllowed { .. }
            | Self::TooManyAnnotations { .. }
            | Self::TooManyReplicas { .. }
            | Self::TooManyLabels { .. }
            | Self::TooManyNodes { .. }
            | Self::Account(AccountError::TooManyUsers | AccountError::TooManyRevokedNodes) => {
                Code::LIMIT_REACHED
            }
            Self::StaleResize { .. }
            | Self::JobOver { .. }
            | Self::JobNotOver { .. }
            | Self::JobRemoved { .. }
            | Self::WrongPhase { .. }
            | Self::JobHasWorkers { .. } => Code::JOB_STATE,
            Self::ClusterVersionNeeded { .. }
            | Self::ClusterVersionUnknown { .. }
            | Self::ReplicaTooOld { .. } => Code::OLD_VERSION,
            _ => Code::OTHER,
        }
    }
}

fn worker_count_diagnostic(name: &str, reason: WorkerCountError) -> Diagnostic {
    let mut diagnostic = match reason {
        // No setting raises this limit. It is the only one for a command, which has no data shards.
        WorkerCountError::MoreThanShards {
            workers,
            data_shards: MAX_DATA_SHARDS,
        } => Diagnostic::error(
            Code::WORKER_COUNT,
            format!(
                "too many workers: {workers} requested, but a job can have at most \
                 {MAX_DATA_SHARDS}"
            ),
        )
        .hint("request fewer workers"),
        _ => reason.diagnostic(),
    };
    diagnostic.headline = format!("job {name} can't run: {}", diagnostic.headline);
    diagnostic
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn advice_ends_the_text_and_is_the_hint_of_the_diagnostic() {
        let rejection = Rejection::TooManyOpenJobs { open: 3 };
        assert_eq!(
            rejection.to_string(),
            "too many unfinished jobs (limit: 3): wait for one to end or cancel one"
        );
        let expected =
            Diagnostic::error(Code::LIMIT_REACHED, "too many unfinished jobs (limit: 3)");
        assert_eq!(
            rejection.diagnostic(),
            expected.hint("wait for one to end or cancel one")
        );
    }

    #[test]
    fn command_with_too_many_workers_gets_no_advice_about_data_shards() {
        let rejection = Rejection::Workers {
            name: "sleep".to_owned(),
            reason: WorkerCountError::MoreThanShards {
                workers: MAX_DATA_SHARDS + 1,
                data_shards: MAX_DATA_SHARDS,
            },
        };
        let diagnostic = rejection.diagnostic();
        assert_eq!(diagnostic.code, Code::WORKER_COUNT);
        assert!(!diagnostic.render().contains("shard"), "{diagnostic}");
    }
}
