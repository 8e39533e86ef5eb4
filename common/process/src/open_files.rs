//! Raises this process's file descriptor limit.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit on open files to the hard limit, and returns the new limit. Children
/// started later inherit it. This is safe: the default is low only for the sake of programs that
/// use `select`, and Convoy does not use it.
///
/// # Errors
/// If `setrlimit` fails, which is not expected.
pub fn raise_open_files() -> std::io::Result<u64> {
    let limit = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limit.maximum,
        ..limit
    };
    setrlimit(Resource::Nofile, raised)?;
    Ok(limit.maximum.unwrap_or(u64::MAX))
}
