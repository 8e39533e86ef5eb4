//! Checks that some node offers the named Python environment that a job asks for.

use std::collections::BTreeSet;

use convoy_client::JobsClient;
use convoy_common::diagnostic::{Code, Diagnostic};
use convoy_common::scheduling::ENVIRONMENT_LABEL_PREFIX;

use super::InputUploader;

impl InputUploader<'_> {
    /// Warns if no node offers the environment. This is not an error, since such a node may still
    /// join.
    pub(super) async fn warn_if_unknown(&self, name: &str) -> anyhow::Result<()> {
        let nodes = JobsClient::new(self.caller.clone()).list_nodes().await?;
        let labels = nodes.iter().flat_map(|node| node.labels.keys());
        let offered = BTreeSet::from_iter(
            labels.filter_map(|label| label.strip_prefix(ENVIRONMENT_LABEL_PREFIX)),
        );
        if offered.contains(name) {
            return Ok(());
        }
        let choices = if offered.is_empty() {
            "none".to_owned()
        } else {
            Vec::from_iter(offered).join(", ")
        };
        let headline = format!(
            "the job will wait for a node with the environment {name}; available environments: \
             {choices}"
        );
        self.emit(&Diagnostic::warning(Code::NO_MATCHING_NODE, headline));
        Ok(())
    }
}
