//! Timed network partitions in a local chaos cluster. Where possible, each node gets a network
//! namespace whose link can be taken down; otherwise the agents simulate partitions.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use convoy_toml_files::scenario::{Action, Links, Scenario};
use tokio::time::Instant;

use crate::hosts::Hosts;

pub(super) struct Network {
    pub(super) hosts: Hosts,
    /// When each partition ends, by node index.
    cuts: BTreeMap<usize, Instant>,
}

impl Network {
    /// Creates a namespace per node if the scenario needs full partitions, and root and `ip` are
    /// available.
    pub(super) async fn new(scenario: &Scenario, folder: &Path, nodes: u32) -> Self {
        let mut hosts = Hosts::local();
        // A mock bucket listens on loopback, which other namespaces can't reach.
        if partitions_nodes(scenario)
            && !scenario.has_action(Action::BucketOutage)
            && let Ok(nodes) = u8::try_from(nodes)
        {
            match Hosts::create_namespaces(folder, nodes).await {
                Ok(isolated) => hosts = isolated,
                Err(error) => tracing::debug!("nodes have no network namespaces: {error:#}"),
            }
        }
        Self {
            hosts,
            cuts: BTreeMap::new(),
        }
    }

    /// Partitions node `index` for `duration`. Never shortens an existing partition.
    pub(super) fn cut(&mut self, index: usize, duration: Duration) -> anyhow::Result<()> {
        self.hosts.cut(index)?;
        let until = Instant::now() + duration;
        let deadline = self.cuts.entry(index).or_insert(until);
        *deadline = until.max(*deadline);
        Ok(())
    }

    /// Restores the links whose partition has expired.
    pub(super) fn heal_due(&mut self) -> anyhow::Result<()> {
        let now = Instant::now();
        self.heal(|_, until| until <= now)
    }

    /// Restores the links whose node index and deadline match `predicate`.
    pub(super) fn heal(
        &mut self,
        predicate: impl Fn(usize, Instant) -> bool,
    ) -> anyhow::Result<()> {
        let due = self
            .cuts
            .extract_if(.., |index, until| predicate(*index, *until));
        due.map(|(index, _)| index)
            .try_for_each(|index| self.hosts.heal(index))
    }
}

/// Whether any fault cuts all links of a node.
fn partitions_nodes(scenario: &Scenario) -> bool {
    scenario.faults().any(|fault| {
        fault.action == Action::Partition
            && fault.links == Links::All
            && !fault.target.is_coordinator()
    })
}
