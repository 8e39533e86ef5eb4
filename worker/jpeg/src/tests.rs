use jpeg_encoder::{ColorType, Encoder, SamplingFactor};

use super::*;

const SIZE: (u32, u32) = (203, 157);

/// Encodes a test image in which every block differs from its neighbours in every channel.
fn encode_test_image(
    colour: ColorType,
    channels: u32,
    configure: impl Fn(&mut Encoder<&mut Vec<u8>>),
) -> Vec<u8> {
    let value = |index: u32| {
        (index / channels % SIZE.0 * 3 + index.wrapping_mul(0x9e37_79b9) / (1 << 25)) as u8
    };
    let pixels = Vec::from_iter((0..SIZE.0 * SIZE.1 * channels).map(value));
    let mut bytes = Vec::new();
    let mut encoder = Encoder::new(&mut bytes, 90);
    configure(&mut encoder);
    let (width, height) = (SIZE.0 as u16, SIZE.1 as u16);
    encoder.encode(&pixels, width, height, colour).unwrap();
    bytes
}

fn jpeg_variants() -> Vec<Vec<u8>> {
    use SamplingFactor::{F_1_1, F_1_2, F_2_1, F_2_2, F_4_1, F_4_2};
    let mut files = vec![
        encode_test_image(ColorType::Luma, 1, |_| {}),
        encode_test_image(ColorType::Cmyk, 4, |_| {}),
        encode_test_image(ColorType::CmykAsYcck, 4, |_| {}),
    ];
    for sampling in [F_1_1, F_1_2, F_2_1, F_2_2, F_4_1, F_4_2] {
        for (is_progressive, restarts) in [(false, 0), (false, 5), (true, 0)] {
            files.push(encode_test_image(ColorType::Rgb, 3, |encoder| {
                encoder.set_sampling_factor(sampling);
                encoder.set_progressive(is_progressive);
                encoder.set_restart_interval(restarts);
            }));
        }
    }
    files
}

#[test]
fn region_equals_a_crop_of_the_whole_image_in_every_jpeg_variant() {
    for (kind, bytes) in jpeg_variants().iter().enumerate() {
        let header = Header::read(bytes).unwrap();
        assert_eq!((header.width, header.height), SIZE);
        for reduction in Reduction::ALL {
            let (image_width, image_height) = reduction.apply(SIZE);
            let whole = decode(
                bytes,
                header,
                reduction,
                Region::whole((image_width, image_height)),
            )
            .unwrap();
            for case in 0..40 {
                let (left, top) = (case * 37 % image_width, case * 11 % image_height);
                let (width, height) = (
                    1 + case * 53 % (image_width - left),
                    1 + case * 29 % (image_height - top),
                );
                let region = Region {
                    left,
                    top,
                    width,
                    height,
                };
                let channels = header.channels as usize;
                let rows = whole
                    .chunks(image_width as usize * channels)
                    .skip(top as usize);
                let crop = |row: &[u8]| {
                    row[left as usize * channels..][..width as usize * channels].to_vec()
                };
                let expected = Vec::from_iter(rows.take(height as usize).flat_map(crop));
                let actual = decode(bytes, header, reduction, region).unwrap();
                assert!(actual == expected, "file {kind}, {reduction:?}, {region:?}");
            }
        }
    }
}

#[test]
fn invalid_bytes_regions_and_headers_are_errors() {
    let reason = Header::read(b"GIF89a").unwrap_err().to_string();
    assert!(reason.contains("Not a JPEG file"), "{reason}");
    assert!(Header::read(&[]).is_err());
    let bytes = encode_test_image(ColorType::Rgb, 3, |_| {});
    let (header, whole) = (Header::read(&bytes).unwrap(), Region::whole(SIZE));
    let grey = Header {
        channels: 1,
        ..header
    };
    for (header, reduction, region) in [
        (header, Reduction::Half, whole),
        (header, Reduction::None, Region { top: 1, ..whole }),
        (header, Reduction::None, Region { width: 0, ..whole }),
        (
            header,
            Reduction::None,
            Region {
                left: u32::MAX,
                ..whole
            },
        ),
        (grey, Reduction::None, whole),
    ] {
        assert!(
            decode(&bytes, header, reduction, region).is_err(),
            "{region:?}"
        );
    }
}

#[test]
fn file_with_too_many_scans_is_rejected() {
    let bytes = encode_test_image(ColorType::Luma, 1, |encoder| encoder.set_progressive(true));
    let (body, end) = bytes.split_at(bytes.len() - 2);
    let last_scan = body
        .windows(2)
        .rposition(|pair| pair == [0xff, 0xda])
        .unwrap();
    let header_only = &body[last_scan..][..10];
    let bytes = [body, &header_only.repeat(500), end].concat();
    let header = Header::read(&bytes).unwrap();
    let error = decode(&bytes, header, Reduction::None, Region::whole(SIZE)).unwrap_err();
    assert_eq!(error.to_string(), "it has more than 500 scans");
}
