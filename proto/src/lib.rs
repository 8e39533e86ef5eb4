//! The wire protocol: types and services generated from the files in `proto/`; no logic.

/// Must be equal on both ends of every call. Raise it when a change to the messages or their
/// meaning would make two builds misunderstand each other.
pub const PROTOCOL_VERSION: u32 = 3;

/// The path of every gRPC method.
pub const METHODS: &[&str] = include!(concat!(env!("OUT_DIR"), "/methods.rs"));

/// Version 1 of the protocol.
pub mod v1 {
    #![allow(
        clippy::all,
        clippy::too_many_lines,
        clippy::wildcard_enum_match_arm,
        reason = "generated"
    )]
    tonic::include_proto!("convoy.v1");
}

/// The Raft protocol between coordinator replicas.
pub mod raft {

    /// Version 1 of the Raft protocol.
    pub mod v1 {
        #![allow(
            clippy::all,
            clippy::too_many_lines,
            clippy::wildcard_enum_match_arm,
            reason = "generated"
        )]
        tonic::include_proto!("convoy.raft.v1");
    }
}
