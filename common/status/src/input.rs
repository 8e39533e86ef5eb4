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
