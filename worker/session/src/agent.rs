//! The decision logic, without I/O, of a node's *agent* (the daemon that starts its workers): which
//! workers it runs, what it reports about them and about checkpoint copies, and when it may exit
//! after a drain (a graceful shutdown).

mod command_exits;
mod copies;
mod drain;
mod roster;
mod wire;

pub use command_exits::CommandExits;
pub use copies::RecentCopies;
pub use drain::{CommandStop, Drain};
pub use roster::{Assignment, ExitReport, Roster, RosterAction, StartedWorker};
pub use wire::parse_desired;
