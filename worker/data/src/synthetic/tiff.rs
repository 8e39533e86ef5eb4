//! Uncompressed TIFF files of any layout, which the image crate can't write.

/// A little-endian file with `data` as its strip, and three 8-bit samples of RGB unless `entries`
/// say otherwise. An entry is a tag's number with its values; one without values is left out.
#[must_use]
pub fn tiff(size: (u16, u16), data: &[u8], entries: &[(u16, &[u16])]) -> Vec<u8> {
    let usual: [(u16, &[u16]); 7] = [
        (256, &[size.0]),
        (257, &[size.1]),
        (258, &[8]),
        (262, &[2]),
        (273, &[8]),
        (277, &[3]),
        (279, &[data.len() as u16]),
    ];
    let mut all = std::collections::BTreeMap::from_iter(usual);
    all.extend(entries.iter().copied());
    all.retain(|_, values| !values.is_empty());
    let mut file = [b"II*\0\0\0\0\0", data].concat();
    let mut directory = (all.len() as u16).to_le_bytes().to_vec();
    for (tag, values) in all {
        let mut bytes = Vec::from_iter(values.iter().flat_map(|value| value.to_le_bytes()));
        if bytes.len() > 4 {
            let offset = file.len() as u32;
            file.append(&mut bytes);
            bytes.extend(offset.to_le_bytes());
        }
        bytes.resize(4, 0);
        // The type SHORT, and a count of four bytes.
        directory.extend(
            [tag, 3, values.len() as u16, 0]
                .map(u16::to_le_bytes)
                .concat(),
        );
        directory.extend(bytes);
    }
    let offset = file.len() as u32;
    file[4..8].copy_from_slice(&offset.to_le_bytes());
    [file, directory, vec![0; 4]].concat()
}
