//! What a job reads.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A network, starting weights or data that a job is bound to by content.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Input {
    /// `network`, `weights` or `data`.
    pub kind: String,
    /// The BLAKE3 of its list of files, which has the BLAKE3 of each.
    pub id: String,
    /// Up to 16 of the nodes that hold it.
    pub nodes: Vec<String>,
}

impl From<v1::InputView> for Input {
    fn from(input: v1::InputView) -> Self {
        let kind = input.kind().as_str_name().trim_start_matches("INPUT_KIND_");
        Self {
            kind: kind.to_lowercase(),
            id: input.id.iter().map(|byte| format!("{byte:02x}")).collect(),
            nodes: input.node_ids,
        }
    }
}

/// How far a node is with staging a job's inputs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Staging {
    /// The first of the nodes that stage them.
    pub node: String,
    /// How many do.
    pub nodes: u32,
    /// The stage, as a participle.
    #[schema(example = "fetching the data from node gpu-01")]
    pub stage: String,
    /// The node that the bytes come from; null if they come from elsewhere.
    pub source: Option<String>,
    /// Within the stage.
    pub done_bytes: u64,
    /// Of the stage; null where that is not known.
    pub total_bytes: Option<u64>,
    /// At the mean rate of the stage; null until that is known.
    pub left_ms: Option<u64>,
}

impl From<v1::StagingView> for Staging {
    fn from(view: v1::StagingView) -> Self {
        let status = view.status.unwrap_or_default();
        Self {
            node: view.node_id,
            nodes: view.nodes,
            stage: status.stage,
            source: status.source_node_id,
            done_bytes: status.done_bytes,
            total_bytes: crate::unless_default(status.total_bytes),
            left_ms: status.left_ms,
        }
    }
}
