//! Assertions that the cluster key does not leak into logs, command lines or environments.

use std::fs;
use std::path::PathBuf;

/// A match of this many consecutive key bytes is no coincidence and counts as a leak.
const MIN_LEAK_BYTES: usize = 8;

/// The command line and environment of every process on this machine.
pub(super) fn command_lines() -> Vec<(PathBuf, Vec<u8>)> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    let processes = entries.map(|entry| entry.path());
    let sources =
        processes.flat_map(|process| ["cmdline", "environ"].map(|name| process.join(name)));
    // Skip processes that have exited or that we have no permission to read.
    sources
        .filter_map(|file| fs::read(&file).ok().map(|sources| (file, sources)))
        .collect()
}

/// Asserts that no source contains part of `key`, raw or hex-encoded.
pub(super) fn assert_not_leaked(key: &[u8], sources: &[(PathBuf, Vec<u8>)]) {
    for (file, text) in sources {
        assert!(!leaks_key(text, key), "{} tells the key", file.display());
    }
}

fn leaks_key(text: &[u8], key: &[u8]) -> bool {
    let lower = text.to_ascii_lowercase();
    key.windows(MIN_LEAK_BYTES).any(|part| {
        let hex: String = part.iter().map(|byte| format!("{byte:02x}")).collect();
        contains_bytes(text, part) || contains_bytes(&lower, hex.as_bytes())
    })
}

fn contains_bytes(text: &[u8], part: &[u8]) -> bool {
    text.windows(part.len()).any(|window| window == part)
}

#[test]
fn leaked_key_is_detected() {
    let key: Vec<u8> = (0..32).map(|byte| byte * 7 + 3).collect();
    let hex: String = key.iter().map(|byte| format!("{byte:02X}")).collect();
    assert!(leaks_key(
        format!("the key is {}", &hex[10..30]).as_bytes(),
        &key
    ));
    assert!(leaks_key(&key[4..12], &key));
    assert!(!leaks_key(&key[4..11], &key));
}
