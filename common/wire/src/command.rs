//! Protobuf conversions for *commands*: jobs that run an arbitrary program instead of Convoy's
//! training steps. Agents and the leading coordinator exchange these messages.

use convoy_common::command::{EarlierFiles, RankFailure, Rendezvous};
use convoy_common::inputs::InputSource;
use convoy_proto::v1;

#[must_use]
pub fn rendezvous(rendezvous: Rendezvous) -> v1::Rendezvous {
    v1::Rendezvous {
        workers: rendezvous.workers,
        is_continued: rendezvous.is_continued,
        restarts: rendezvous.restarts,
        master_host: rendezvous.master_host,
        master_port: rendezvous.master_port.map(u32::from),
        run: rendezvous.run,
        earlier_files: rendezvous.earlier_files.map(earlier_files),
    }
}

#[must_use]
pub fn parse_rendezvous(wire: v1::Rendezvous) -> Rendezvous {
    Rendezvous {
        workers: wire.workers,
        is_continued: wire.is_continued,
        restarts: wire.restarts,
        master_host: wire.master_host,
        master_port: parse_port(wire.master_port),
        run: wire.run,
        earlier_files: wire.earlier_files.and_then(parse_earlier_files),
    }
}

fn earlier_files(files: EarlierFiles) -> v1::EarlierFiles {
    v1::EarlierFiles {
        drained_node_id: files
            .drained_node
            .map(|node| node.to_string())
            .unwrap_or_default(),
        holder_node_id: files.holder.node.to_string(),
        holder_address: files.holder.address,
    }
}

fn parse_earlier_files(wire: v1::EarlierFiles) -> Option<EarlierFiles> {
    Some(EarlierFiles {
        drained_node: wire.drained_node_id.try_into().ok(),
        holder: InputSource {
            node: wire.holder_node_id.try_into().ok()?,
            address: wire.holder_address,
        },
    })
}

/// A number outside the range of ports counts as absent.
#[must_use]
pub fn parse_port(port: Option<u32>) -> Option<u16> {
    u16::try_from(port?).ok()
}

#[must_use]
pub fn rank_failure(failure: RankFailure) -> v1::RankFailure {
    v1::RankFailure {
        unix_ms: failure.unix_ms,
        exit_code: failure.exit_code.into(),
    }
}

/// Maps an exit code of 0 or above 255 to 1, since a failure's exit code must not be 0.
#[must_use]
pub fn parse_rank_failure(wire: v1::RankFailure) -> RankFailure {
    RankFailure {
        unix_ms: wire.unix_ms,
        exit_code: u8::try_from(wire.exit_code).unwrap_or(1).max(1),
    }
}
