//! Digests of the training state, which let workers check that their replicas are identical.

use std::fmt;

/// Identifies how this build computes. Increment it on every change to Convoy's code that alters
/// any bit of a training result.
pub const NUMERICS_VERSION: u32 = 2;

/// xxh3-128 of a replica's state: parameters, buffers, optimizer, averages, magnitudes and counts.
/// Detects accidental divergence; it is not cryptographic.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct StateDigest(pub [u8; 16]);

impl fmt::Display for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|byte| write!(f, "{byte:02x}"))
    }
}

impl fmt::Debug for StateDigest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_is_shown_as_hexadecimal() {
        let mut bytes = [0; 16];
        (bytes[0], bytes[15]) = (0xab, 7);
        let text = "ab000000000000000000000000000007";
        assert_eq!(StateDigest(bytes).to_string(), text);
        assert_eq!(format!("{:?}", StateDigest(bytes)), text);
    }
}
