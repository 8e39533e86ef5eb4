//! Released scripts keep their functions, and the Python client its names.

use std::collections::BTreeSet;
use std::env;
use std::process::Command;

use crate::release::{releases_since, repository, stdout};

fn lines(text: &str) -> BTreeSet<String> {
    text.lines().map(str::to_owned).collect()
}

#[test]
fn released_script_functions_and_client_signatures_still_exist() {
    let python = env::var_os("CONVOY_PYTHON").unwrap_or_else(|| "python3".into());
    let current = stdout(
        Command::new(python)
            .args(["-B", "tests/compat/python_interface.py"])
            .current_dir(repository()),
    );
    for release in releases_since("f4179da") {
        release.assert_subset(&lines(&release.text("python.txt")), &lines(&current));
    }
}
