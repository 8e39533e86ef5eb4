//! From pixels that hold their three colours to a plane for each colour.

/// The three planes of RGB pixels. Four pixels at a time, in words: bytes are not vectorised well.
pub(super) fn deinterleaved(pixels: &[u8]) -> Vec<u8> {
    let mut planes = vec![0; pixels.len()];
    let count = pixels.len() / 3;
    let (red, others) = planes.split_at_mut(count);
    let (green, blue) = others.split_at_mut(count);
    let [red, green, blue] = [red, green, blue].map(|plane| plane.as_chunks_mut::<4>().0);
    let fours = pixels.as_chunks::<4>().0.as_chunks::<3>().0;
    for (((four, red), green), blue) in fours.iter().zip(red).zip(green).zip(blue) {
        // From the lowest byte on: RGBR, GBRG, BRGB.
        let (a, b, c) = (
            u32::from_le_bytes(four[0]),
            u32::from_le_bytes(four[1]),
            u32::from_le_bytes(four[2]),
        );
        let word = |first: u32, second: u32, third: u32, fourth: u32| {
            (first & 0xff | second & 0xff00 | third & 0xff_0000 | fourth & 0xff00_0000)
                .to_le_bytes()
        };
        *red = word(a, a >> 16, b, c << 16);
        *green = word(a >> 8, b << 8, b >> 8, c << 8);
        *blue = word(a >> 16, b, c << 16, c);
    }
    for (index, value) in pixels.iter().enumerate().skip(12 * fours.len()) {
        planes[index % 3 * count + index / 3] = *value;
    }
    planes
}
