//! Fuzzes the lock file that a job's code brings to the agents.

use convoy_packages::Lock;

pub(crate) fn fuzz_lock(bytes: &[u8]) {
    if let Ok(lock) = Lock::parse(bytes) {
        assert!(lock.to_toml().contains("[tool.convoy]\npython = \"3."));
    }
}

pub(crate) fn lock_seeds() -> Vec<Vec<u8>> {
    let text = "lock-version = '1.0'
tool.convoy.python = '3.12'
[[packages]]
name = 'six'
wheels = [{ path = 'six.whl', size = 9, upload-time = 2026-01-02T03:04:05Z }]";
    vec![text.into()]
}
