//! Digests that name a state, so that members can tell whether they hold the same.

use std::fmt;

/// Raised with every change of our own code that changes some bit of some result.
pub const NUMERICS_VERSION: u32 = 2;

/// xxh3-128 of a replica's whole replicated state: parameters, buffers, optimizer, averages, magnitudes, counts. It finds
/// replicas that differ by accident; it is no proof against someone who wants two to look alike.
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
