//! Converts interleaved RGB pixels (HWC) to planes (CHW).

/// Handles four pixels at a time as three 32-bit words, because a bytewise loop vectorises poorly.
pub(super) fn deinterleave(pixels: &[u8]) -> Vec<u8> {
    let mut planes = vec![0; pixels.len()];
    let count = pixels.len() / 3;
    let (red, rest) = planes.split_at_mut(count);
    let (green, blue) = rest.split_at_mut(count);
    let [red, green, blue] = [red, green, blue].map(|plane| plane.as_chunks_mut::<4>().0);
    let groups = pixels.as_chunks::<4>().0.as_chunks::<3>().0;
    for (((group, red), green), blue) in groups.iter().zip(red).zip(green).zip(blue) {
        // Lowest byte first, the words hold RGBR, GBRG and BRGB.
        let (a, b, c) = (
            u32::from_le_bytes(group[0]),
            u32::from_le_bytes(group[1]),
            u32::from_le_bytes(group[2]),
        );
        // Takes byte 0 of `first`, byte 1 of `second`, and so on. The shifts below move each wanted
        // byte to that position.
        let word = |first: u32, second: u32, third: u32, fourth: u32| {
            (first & 0xff | second & 0xff00 | third & 0xff_0000 | fourth & 0xff00_0000)
                .to_le_bytes()
        };
        *red = word(a, a >> 16, b, c << 16);
        *green = word(a >> 8, b << 8, b >> 8, c << 8);
        *blue = word(a >> 16, b, c << 16, c);
    }
    // Copy the last one to three pixels, if any are left, byte by byte.
    for (index, value) in pixels.iter().enumerate().skip(12 * groups.len()) {
        planes[index % 3 * count + index / 3] = *value;
    }
    planes
}
