//! Decides whether to upload an input, or to use the files that the nodes already have.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::bail;
use convoy_client::inputs::RemoteStore;
use convoy_common::diagnostic::{Code, Diagnostic, Severity};
use convoy_common::inputs::InputKind;
use convoy_proto::v1;

use super::Submission;

/// How long a node may take to search its disks.
const FIND_TIMEOUT: Duration = Duration::from_secs(30);

impl Submission<'_> {
    /// Decides whether to upload an input, preferring the nodes' own files. If not, prints whose
    /// files are used. `missing_locally` is a path of the input that this machine lacks.
    pub(super) async fn must_upload(
        &mut self,
        kind: InputKind,
        missing_locally: Option<PathBuf>,
        identity: &[u8],
    ) -> anyhow::Result<bool> {
        if self.uploader.always_uploads {
            let Some(path) = missing_locally else {
                return Ok(true);
            };
            let path = path.display();
            let headline =
                format!("--upload needs the {kind} on this machine, but {path} does not exist");
            bail!(Diagnostic::error(Code::FILE_NOT_FOUND, headline).hint(
                "correct the path in the spec, or omit --upload to use the files on the nodes"
            ));
        }
        let replies = self
            .nodes
            .find(&self.spec.to_json()?, kind, usize::MAX, FIND_TIMEOUT)
            .await;
        let has_input = |(_, reply): &&(RemoteStore, v1::FindReply)| reply.missing.is_empty();
        let Some((node, reply)) = replies.iter().find(has_input) else {
            return Ok(self.handle_missing_on_nodes(kind, replies.first(), missing_locally));
        };
        // A node whose reply has this machine's `identity` needs no comparison of contents.
        let is_same = |(_, reply): &(RemoteStore, v1::FindReply)| reply.identity == identity;
        let exists_locally = missing_locally.is_none();
        let may_differ = exists_locally && !replies.iter().any(is_same);
        let warning = match may_differ {
            true => self.difference_from(kind, node).await?,
            false => None,
        };
        // Nodes fetch data from each other, but not weights. So upload weights that some lack.
        let is_on_all = replies.iter().all(|reply| has_input(&reply));
        if kind == InputKind::Weights
            && exists_locally
            && warning.is_none()
            && !is_on_all
            && self.nodes.all_accept_uploads()
        {
            return Ok(true);
        }
        self.print_line(&format!(
            "{kind}: using the files on the nodes, found {} on node {}",
            reply.found,
            node.node()
        ));
        if let Some(warning) = warning {
            let headline = format!("the local files for the {kind} {warning}");
            let warning = Diagnostic::warning(Code::DATA_MISMATCH, headline);
            self.uploader
                .emit(&warning.hint("add --upload to train on the local files"));
        }
        Ok(false)
    }

    /// A warning about how the local files differ from those on `node`, or `None` if they are
    /// equal. Fails if they differ, unless the user has chosen the node's.
    async fn difference_from(
        &self,
        kind: InputKind,
        node: &RemoteStore,
    ) -> anyhow::Result<Option<String>> {
        let name = node.node();
        let difference = match self.compare(kind, node).await {
            Ok(file_mismatches) if file_mismatches.is_empty() => return Ok(None),
            Ok(file_mismatches) => format!("differ from those on node {name}: {file_mismatches}"),
            Err(error) => {
                return Ok(Some(format!(
                    "could not be compared with those on node {name}: {error}"
                )));
            }
        };
        if !self.uploader.prefers_nodes {
            let headline = format!("the local files for the {kind} {difference}");
            let hint =
                "add --upload to train on the local files, or --use-node-files for the node's";
            bail!(Diagnostic::error(Code::DATA_MISMATCH, headline).hint(hint));
        }
        Ok(Some(difference))
    }

    /// Returns whether to upload an input that was found on no node. If that is impossible, the job
    /// is still submitted, since the files may appear before it starts.
    fn handle_missing_on_nodes(
        &self,
        kind: InputKind,
        reply: Option<&(RemoteStore, v1::FindReply)>,
        missing_locally: Option<PathBuf>,
    ) -> bool {
        // `reply` is one node's answer, or `None` if no node answered.
        match (reply, missing_locally) {
            // Only if all nodes can be queried: another may have the files.
            (Some(_), None) if self.nodes.all_support_queries() => return true,
            (Some((node, reply)), Some(path)) => {
                let headline = format!(
                    "cannot find the {kind}: there is no {} on this machine, and on node {} {}",
                    path.display(),
                    node.node(),
                    reply.missing
                );
                let warning = Diagnostic::warning(Code::FILE_NOT_FOUND, headline).hint(
                    "check the path in the spec; a relative path starts at the spec's folder",
                );
                self.uploader.emit(&warning);
            }
            (None, Some(_)) => self.print_line(&format!("{kind}: using the files on the nodes")),
            (Some(_) | None, None) => {
                let mut warning = self
                    .nodes
                    .unavailable_reason()
                    .with_severity(Severity::Warning);
                warning.headline = format!(
                    "the {kind} will not be uploaded and must already be on the nodes, because {}",
                    warning.headline
                );
                self.uploader.emit(&warning);
            }
        }
        false
    }
}
