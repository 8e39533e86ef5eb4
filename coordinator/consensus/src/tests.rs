//! Scenario tests of small Raft groups, on an in-memory network and simulated disks.

mod disks;
mod group;
mod leadership;
mod members;
mod messages;
mod reads;
mod snapshots;
mod torn;
