//! The status API type for the location of a copy of a job's files.

use convoy_proto::v1;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

/// A complete copy of a checkpoint, or of the output files from drained nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Copy {
    /// The node that keeps it.
    pub node: String,
    /// The folder on that node.
    pub folder: String,
}

/// Lists the holders that have a copy of a script's output files.
pub(crate) fn output_copies(holders: Vec<v1::FileHolder>) -> Vec<Copy> {
    let copy = |holder: v1::FileHolder| {
        Some(Copy {
            folder: holder.output_folder?,
            node: holder.node_id,
        })
    };
    holders.into_iter().filter_map(copy).collect()
}
