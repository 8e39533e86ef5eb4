//! One target under libFuzzer: the one that CONVOY_FUZZ_TARGET names. Its seeds are written into the folder CONVOY_FUZZ_SEEDS first.
//!
//! Without a target it prints the names of all; with `-help=1` it does nothing else. `cargo xtask fuzz` does both.
#![no_main]

use std::fs;
use std::path::Path;
use std::sync::OnceLock;

use fuzz_targets::{TARGETS, Target, target};

static TARGET: OnceLock<&Target> = OnceLock::new();

libfuzzer_sys::fuzz_target!(init: begin(), |bytes: &[u8]| {
    let target = TARGET.get().expect("CONVOY_FUZZ_TARGET names a target");
    target.run(bytes);
});

/// Comes before libFuzzer reads its folders.
fn begin() {
    // Its own ends the process also where a panic of somebody's decoder is caught, as it should be.
    drop(std::panic::take_hook());
    let variable = |name| std::env::var(name).unwrap_or_default();
    let Some(target) = target(&variable("CONVOY_FUZZ_TARGET")) else {
        for target in &TARGETS {
            convoy_output::print_line(target.name);
        }
        return;
    };
    TARGET.get_or_init(|| target);
    let folder = variable("CONVOY_FUZZ_SEEDS");
    for (number, seed) in target.seeds().into_iter().enumerate() {
        let file = Path::new(&folder).join(format!("seed-{number}"));
        fs::write(&file, seed).unwrap_or_else(|error| panic!("{}: {error}", file.display()));
    }
}
