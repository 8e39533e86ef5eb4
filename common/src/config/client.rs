//! The CLI's configuration file, which lists the user's clusters.

use std::collections::BTreeMap;
use std::path::PathBuf;

use garde::Validate;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{ConfigErrors, rules};
use crate::address::CoordinatorAddress;
use crate::document::{self, Document, Finding, file_path};
use crate::limits::MAX_COORDINATORS;

/// The user's clusters, and which is the default.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct ClientConfig {
    /// The cluster to use if none is specified. Default: the coordinator on this machine.
    #[serde(default)]
    #[garde(skip)]
    pub default: Option<String>,
    /// Clusters by the names that `--cluster` takes.
    #[serde(default)]
    #[garde(dive)]
    pub clusters: BTreeMap<String, ClusterConfig>,
}

/// How to reach a cluster.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema, Validate)]
#[serde(deny_unknown_fields)]
pub struct ClusterConfig {
    /// Addresses of the coordinators; any one is enough to discover the others.
    #[garde(length(min = 1, max = MAX_COORDINATORS))]
    pub coordinators: Vec<CoordinatorAddress>,
    /// File with the user's token, which `convoy login` writes.
    #[serde(default)]
    #[garde(inner(custom(file_path)))]
    pub token_file: Option<PathBuf>,
    /// File with the cluster's key.
    #[serde(default)]
    #[garde(inner(custom(file_path)))]
    pub cluster_key: Option<PathBuf>,
}

impl Document for ClientConfig {
    const KIND: &'static str = "CLI configuration";

    fn paths_mut(&mut self) -> Vec<&mut PathBuf> {
        let clusters = self.clusters.values_mut();
        clusters
            .flat_map(|cluster| {
                cluster
                    .cluster_key
                    .iter_mut()
                    .chain(&mut cluster.token_file)
            })
            .collect()
    }

    fn check_rules(&self) -> Vec<Finding> {
        rules::check_clusters(self)
    }
}

impl ClientConfig {
    /// Parses and validates TOML. `file_name` is only for messages.
    ///
    /// # Errors
    /// All problems, with source locations.
    pub fn parse(
        source: &(impl AsRef<[u8]> + ?Sized),
        file_name: &str,
    ) -> Result<Self, ConfigErrors> {
        document::parse(source, file_name)
    }
}
