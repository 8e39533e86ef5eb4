//! Encodes a sequence of parts as one fuzz input. Each part is a kind byte, a 16-bit little-endian
//! length, and the content.

/// Splits an input into `(kind, content)` parts. A length that exceeds the input is clamped.
pub(crate) fn parts(mut bytes: &[u8]) -> impl Iterator<Item = (u8, &[u8])> {
    std::iter::from_fn(move || {
        let (&[kind, low, high], rest) = bytes.split_first_chunk()?;
        let length = usize::from(u16::from_le_bytes([low, high]));
        let (content, rest) = rest.split_at(length.min(rest.len()));
        bytes = rest;
        Some((kind, content))
    })
}

/// Appends a part.
pub(crate) fn add(bytes: &mut Vec<u8>, kind: u8, content: &[u8]) {
    let length = u16::try_from(content.len()).expect("parts of seeds are short");
    bytes.push(kind);
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(content);
}
