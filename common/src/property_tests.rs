//! Shared proptest configuration for this crate.

use proptest::prelude::ProptestConfig;
use proptest::test_runner::RngSeed;

/// Uses a fixed seed. Set `PROPTEST_CASES` to run more cases.
pub(crate) fn reproducible() -> ProptestConfig {
    ProptestConfig {
        rng_seed: RngSeed::Fixed(1),
        ..ProptestConfig::default()
    }
}
