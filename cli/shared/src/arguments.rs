//! Flags and values that several commands take.

use std::path::PathBuf;

use clap::Args;
use convoy_client::{Caller, CoordinatorAddress, Endpoints};
use convoy_common::ids::{InvalidId, JobId};

use crate::clusters::{self, Choice};

/// Which cluster: the same flags for every command that speaks with one.
#[derive(Clone, Debug, Args)]
pub struct Coordinators {
    /// Addresses of coordinators, http://HOST:PORT, separated by commas; any of them will do.
    ///
    /// By default those of the variable CONVOY_COORDINATORS, of the default cluster in the configuration file, or
    /// http://127.0.0.1:7700.
    #[arg(
        long = "coordinator",
        alias = "coordinators",
        global = true,
        value_name = "ADDRESSES",
        help_heading = HEADING
    )]
    lists: Vec<Endpoints>,
    /// Name of the cluster in the configuration file.
    ///
    /// That is ~/.config/convoy/config.toml, or the file in the variable CONVOY_CONFIG. The variable CONVOY_CLUSTER does the same.
    #[arg(
        long = "cluster",
        id = "cluster-name",
        global = true,
        value_name = "NAME",
        conflicts_with = "lists",
        help_heading = HEADING
    )]
    cluster: Option<String>,
    /// File with the cluster key, if the cluster has one.
    ///
    /// The variable CONVOY_CLUSTER_KEY does the same.
    #[arg(long, global = true, value_name = "FILE", help_heading = HEADING)]
    cluster_key: Option<PathBuf>,
    /// Act as an admin with the credentials of a coordinator on this host, instead of a login.
    #[arg(long, global = true, value_name = "FOLDER", help_heading = HEADING)]
    credentials: Option<PathBuf>,
}

const HEADING: &str = "Which cluster";

impl Coordinators {
    /// Calls their leader. Where nobody listens, that is said at once.
    ///
    /// # Errors
    /// As [`Coordinators::endpoints`].
    pub fn caller(&self) -> anyhow::Result<Caller> {
        Ok(Caller::new(self.endpoints()?.that_should_run()))
    }

    /// Where they are, with our credentials.
    ///
    /// # Errors
    /// If no cluster is named rightly, there are too many of them, or the configuration file or the credentials can't be read.
    pub fn endpoints(&self) -> anyhow::Result<Endpoints> {
        let addresses = self.lists.iter().flat_map(Endpoints::addresses);
        let addresses: Vec<CoordinatorAddress> = addresses.cloned().collect();
        let choice = Choice {
            coordinators: Some(addresses).filter(|addresses| !addresses.is_empty()),
            cluster: self.cluster.clone(),
            key: self.cluster_key.clone(),
        };
        clusters::endpoints(choice, self.credentials.as_deref())
    }
}

/// Parses the id of a job.
///
/// # Errors
/// If no job can have it.
pub fn job_id(text: &str) -> Result<JobId, InvalidId> {
    JobId::try_from(text.to_owned())
}
