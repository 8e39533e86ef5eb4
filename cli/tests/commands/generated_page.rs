//! Keeps the generated pages of the manual up to date.

use std::fs;
use std::path::Path;

/// Set this environment variable to rewrite the pages.
const WRITE_VARIABLE: &str = "CONVOY_WRITE_DOCS";

/// Asserts that the file at `path`, relative to the repository root, contains `expected`.
#[track_caller]
pub(crate) fn assert_up_to_date(path: &str, expected: &str) {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path);
    if std::env::var_os(WRITE_VARIABLE).is_some() {
        fs::write(&file, expected).expect("the page should be writable");
    }
    assert!(
        fs::read_to_string(&file).is_ok_and(|actual| actual == expected),
        "{path} is out of date; {WRITE_VARIABLE}=1 has this test write it"
    );
}
