//! Encodes a batch of commands, tagged with their proposer, as the data of one Raft entry.

use bytes::Bytes;
use convoy_proto::raft::v1;
use prost::Message as _;

use crate::output::ProposalId;

/// An upper bound on the encoding overhead of one command.
const COMMAND_OVERHEAD_BYTES: u64 = 32;

/// Identifies one run of a replica's process (an *incarnation*), so that after a restart it does
/// not mistake earlier proposals for its own. The protobuf field for the incarnation is called
/// `life`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Author {
    pub(crate) replica: u64,
    pub(crate) incarnation: u64,
}

impl Author {
    pub(crate) fn proposer(self, proposal: ProposalId) -> v1::Proposer {
        v1::Proposer {
            replica: self.replica,
            life: self.incarnation,
            proposal: proposal.0,
        }
    }

    pub(crate) fn matches(self, proposer: &v1::Proposer) -> bool {
        proposer.replica == self.replica && proposer.life == self.incarnation
    }
}

/// The size with which a command counts against the limits.
pub(crate) fn accounted_bytes(data: &Bytes) -> u64 {
    data.len() as u64 + COMMAND_OVERHEAD_BYTES
}

pub(crate) fn encode(author: Author, commands: Vec<(ProposalId, Bytes)>) -> Bytes {
    let batch = v1::Batch {
        // The batch's proposal id is unused, because each command carries its own.
        proposer: Some(author.proposer(ProposalId(0))),
        commands: commands
            .into_iter()
            .map(|(proposal, data)| v1::Command {
                proposal: proposal.0,
                data,
            })
            .collect(),
    };
    batch.encode_to_vec().into()
}

/// Returns whether `author` proposed the entry, and its commands in order.
pub(crate) fn decode(author: Author, data: Bytes) -> Result<(bool, Vec<v1::Command>), String> {
    let batch = v1::Batch::decode(data).map_err(|error| error.to_string())?;
    let is_own = batch
        .proposer
        .is_some_and(|proposer| author.matches(&proposer));
    Ok((is_own, batch.commands))
}
