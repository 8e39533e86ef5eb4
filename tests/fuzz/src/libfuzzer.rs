//! Runs the target named by CONVOY_FUZZ_TARGET under libFuzzer, after writing its seeds to the
//! folder CONVOY_FUZZ_SEEDS.
//!
//! Without a target, prints all target names; add `-help=1` to exit after that. `cargo xtask fuzz`
//! uses both modes.
#![no_main]

use std::fs;
use std::path::Path;
use std::sync::OnceLock;

use fuzz_targets::{TARGETS, Target, find_target};

static TARGET: OnceLock<&Target> = OnceLock::new();

libfuzzer_sys::fuzz_target!(init: set_up(), |bytes: &[u8]| {
    let target = TARGET.get().expect("CONVOY_FUZZ_TARGET names a target");
    target.run(bytes);
});

/// Runs before libFuzzer reads its corpus.
fn set_up() {
    // Remove libFuzzer's panic hook, which aborts even on panics of third-party decoders that we
    // deliberately catch.
    drop(std::panic::take_hook());
    let variable = |name| std::env::var(name).unwrap_or_default();
    let Some(target) = find_target(&variable("CONVOY_FUZZ_TARGET")) else {
        for target in TARGETS {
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
