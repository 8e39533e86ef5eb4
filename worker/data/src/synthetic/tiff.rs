//! Builds uncompressed TIFF files for tests, including layouts that the image crate can't write.

/// Builds a little-endian TIFF with `data` as its only strip. The default is 8-bit RGB. `entries`
/// override tags, as `(tag, values)`; empty values remove the tag.
#[must_use]
pub fn tiff(size: (u16, u16), data: &[u8], entries: &[(u16, &[u16])]) -> Vec<u8> {
    // ImageWidth, ImageLength, BitsPerSample, PhotometricInterpretation, StripOffsets,
    // SamplesPerPixel and StripByteCounts.
    let defaults: [(u16, &[u16]); 7] = [
        (256, &[size.0]),
        (257, &[size.1]),
        (258, &[8]),
        (262, &[2]),
        (273, &[8]),
        (277, &[3]),
        (279, &[data.len() as u16]),
    ];
    let mut tags = std::collections::BTreeMap::from_iter(defaults);
    tags.extend(entries.iter().copied());
    tags.retain(|_, values| !values.is_empty());
    // The 8-byte header ends with the directory's offset, which is filled in last.
    let mut file = [b"II*\0\0\0\0\0", data].concat();
    let mut directory = (tags.len() as u16).to_le_bytes().to_vec();
    for (tag, values) in tags {
        let mut bytes = Vec::from_iter(values.iter().flat_map(|value| value.to_le_bytes()));
        // Values that exceed an entry's 4 bytes are stored elsewhere, and the entry has the offset.
        if bytes.len() > 4 {
            let offset = file.len() as u32;
            file.append(&mut bytes);
            bytes.extend(offset.to_le_bytes());
        }
        bytes.resize(4, 0);
        // The tag, the type SHORT (3), and a 32-bit count.
        directory.extend(
            [tag, 3, values.len() as u16, 0]
                .map(u16::to_le_bytes)
                .concat(),
        );
        directory.extend(bytes);
    }
    let offset = file.len() as u32;
    file[4..8].copy_from_slice(&offset.to_le_bytes());
    // An offset of zero means that no further directory follows.
    [file, directory, vec![0; 4]].concat()
}
