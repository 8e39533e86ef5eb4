//! Protects users from running someone else's code by accident. Some commands run a job's script,
//! `[env]` variables or network operators on this machine, outside any sandbox, and call these
//! checks first.
//!
//! **Invariant:** another user's script, `[env]` and operators are used only with `--trust`. The
//! exception is a network whose operators are all on the list that non-admin users may run on a
//! node without a sandbox.

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use anyhow::bail;
use clap::Args;
use convoy_checkpoint::{NETWORK_KEY, WeightsFile};
use convoy_cli::formatting::printable;
use convoy_client::AccountsClient;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::spec::JobSpec;
use convoy_files::FileError;
use convoy_network::{NetworkFile, OperatorNotAllowed, check_member_network};

use crate::job_locator::{JobSource, LocatedJob};

#[derive(Clone, Copy, Debug, Default, Args)]
pub(crate) struct TrustFlag {
    /// Run the script, network operators and [env] of another user's job with your permissions.
    #[arg(long)]
    trust: bool,
}

impl TrustFlag {
    pub(crate) fn is_set(self) -> bool {
        self.trust
    }
}

/// Whether the author of a job or model is trusted.
#[derive(Debug)]
pub(crate) enum Author {
    /// This user, or another one with `--trust`.
    Trusted,
    /// Holds a clause that says why it is not trusted, such as "job tiny-1 belongs to ada".
    Other(String),
}

impl Author {
    pub(crate) async fn from_source(source: &JobSource, job: &LocatedJob) -> anyhow::Result<Self> {
        match source {
            JobSource::Id(_) => Self::from_job(job).await,
            JobSource::Bucket(address) => Ok(Self::from_bucket(address)),
        }
    }

    /// A bucket does not record who wrote to it, so its jobs count as another user's.
    pub(crate) fn from_bucket(address: &str) -> Self {
        Self::Other(format!(
            "{address} can be modified by anyone with write access to the bucket"
        ))
    }

    pub(crate) async fn from_job(job: &LocatedJob) -> anyhow::Result<Self> {
        if let Some(work_dir) = &job.work_dir {
            return Ok(Self::from_path(&work_dir.join(job.id.as_str()))?);
        }
        let owner = &job.view.owner;
        let accounts = AccountsClient::new(job.jobs.caller().clone());
        if owner.is_empty() || accounts.identify().await?.user == *owner {
            return Ok(Self::Trusted);
        }
        Ok(Self::Other(format!("job {} belongs to {owner}", job.id)))
    }

    pub(crate) fn from_path(path: &Path) -> Result<Self, FileError> {
        let metadata = path.metadata();
        let metadata = metadata.map_err(|error| FileError::new("read", path, error))?;
        let uid = metadata.uid();
        if uid == rustix::process::geteuid().as_raw() {
            return Ok(Self::Trusted);
        }
        let path = path.display();
        Ok(Self::Other(format!(
            "{path} belongs to another user (uid {uid})"
        )))
    }

    pub(crate) fn with_flag(self, flag: TrustFlag) -> Self {
        if flag.trust { Self::Trusted } else { self }
    }

    pub(crate) fn is_trusted(&self) -> bool {
        matches!(self, Self::Trusted)
    }

    /// Checks the script and the `[env]` of `spec`, but not its network.
    pub(crate) fn check_spec(&self, spec: &JobSpec) -> anyhow::Result<()> {
        if spec.python.is_some() {
            self.require_trust("script")?;
        }
        if !spec.env.is_empty() {
            self.require_trust("[env]")?;
        }
        Ok(())
    }

    /// Checks the operators of the network file or trained model at `path`. A trained built-in
    /// network stores no operators, so it always passes.
    pub(crate) fn check_network(&self, path: &Path) -> anyhow::Result<()> {
        if self.is_trusted() || WeightsFile::open(path)?.metadata(NETWORK_KEY).is_none() {
            return Ok(());
        }
        match check_member_network(&NetworkFile::open(path)?.network) {
            Ok(()) => Ok(()),
            Err(OperatorNotAllowed::Unlisted(name) | OperatorNotAllowed::Uninitialised(name)) => {
                self.require_trust(&format!("network's operator {name}"))
            }
        }
    }

    /// Fails unless the author is trusted. `subject` names what would be run, such as "script".
    fn require_trust(&self, subject: &str) -> anyhow::Result<()> {
        match self {
            Self::Trusted => Ok(()),
            Self::Other(whose) => {
                let headline =
                    format!("{whose}, and its {subject} would be used with your permissions");
                bail!(
                    Diagnostic::error(Code::ACCESS_DENIED, printable(&headline))
                        .hint("add --trust if you trust the author")
                )
            }
        }
    }
}
