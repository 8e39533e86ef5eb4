//! Tests of what other Convoy crates use from image datasets: class names, held-out splits, and
//! reading images for a trained model.

use super::*;

#[test]
fn class_without_images_is_named_by_its_index() {
    let folder = TempDir::new().unwrap();
    write_two_classes(folder.path());
    let spec = spec(folder.path().to_path_buf(), None);
    let names = |classes| open(&spec, classes).unwrap().train.class_names().to_vec();
    assert_eq!(names(None), ["blue", "red"]);
    assert_eq!(names(Some(4)), ["blue", "red", "2", "3"]);
}

#[test]
fn test_and_validation_shares_are_disjoint() {
    let folder = TempDir::new().unwrap();
    write_two_classes(folder.path());
    let mut spec = spec(folder.path().to_path_buf(), None);
    let images = super::images_mut(&mut spec);
    (images.test_share, images.validation_share) = (Some(0.3), Some(0.3));
    let splits = open(&spec, None).unwrap();
    let validation = splits.validation.unwrap();
    let lengths = [splits.train.len(), splits.test.len(), validation.len()];
    assert_eq!(lengths.iter().sum::<usize>(), 20, "{lengths:?}");
    super::images_mut(&mut spec).validation_share = None;
    let without_validation = open(&spec, None).unwrap();
    assert_eq!(
        without_validation.test.index_hash().unwrap(),
        splits.test.index_hash().unwrap()
    );
    assert_eq!(without_validation.train.len(), lengths[0] + lengths[2]);
}

#[test]
fn unreadable_file_fails_even_when_broken_images_are_skipped() {
    let folder = TempDir::new().unwrap();
    write_two_classes(folder.path());
    let mut spec = spec(
        folder.path().to_path_buf(),
        Some(folder.path().to_path_buf()),
    );
    images_mut(&mut spec).on_broken = OnBroken::Skip;
    let train = open(&spec, None).unwrap().train;
    write(folder.path(), "blue/0.png", b"no image");
    assert_eq!(train.get(0, None).unwrap().label, None);
    fs::remove_file(folder.path().join("blue/0.png")).unwrap();
    let error = train.get(0, None).err().unwrap().to_string();
    assert!(
        error.contains("cannot read") && error.contains("0.png"),
        "{error}"
    );
}

#[test]
fn image_reader_preprocesses_files_like_test_images() {
    let folder = TempDir::new().unwrap();
    write_two_classes(folder.path());
    let spec = spec(folder.path().to_path_buf(), None);
    let shape = open(&spec, None).unwrap().test.shape();
    let reader = ImageReader::new(&image_input(&spec, shape).unwrap()).unwrap();
    let values = reader.read(&folder.path().join("blue/0.png")).unwrap();
    assert_eq!(values.len(), shape.values());
    // The blue channel, normalised with ImageNet's mean and standard deviation.
    let expected = (220.0 / 255.0 - 0.406) / 0.225;
    assert!((values[values.len() - 1] - expected).abs() < 1e-5);
    let reason = reader.read(&folder.path().join("none.png")).unwrap_err();
    assert!(reason.contains("No such file"), "{reason}");
}

#[test]
fn fixed_image_has_the_same_pixels_on_every_machine() {
    let digest = crate::images::probe::hash_of_intact_files()
        .finalize()
        .to_hex();
    // Changes only if the decoder or resampler does, which also changes the weights that jobs
    // produce.
    assert_eq!(&digest[..32], "5cd3bab0d5ecacfbc952b179145ee0f0");
}

/// A TIFF file whose only strip is a JPEG of noise.
fn jpeg_compressed_tiff() -> Vec<u8> {
    use ::tiff::tags::{CompressionMethod, PhotometricInterpretation, Tag};
    const SIDE: u16 = 32;
    let mut noise = convoy_common::order::SplitMix64::new(1);
    let pixels = Vec::from_iter((0..3 * SIDE * SIDE).map(|_| noise.draw() as u8));
    let mut jpeg = Vec::new();
    jpeg_encoder::Encoder::new(&mut jpeg, 95)
        .encode(&pixels, SIDE, SIDE, jpeg_encoder::ColorType::Rgb)
        .unwrap();

    let mut file = std::io::Cursor::new(Vec::new());
    let mut encoder = ::tiff::encoder::TiffEncoder::new(&mut file).unwrap();
    let mut directory = encoder.image_directory().unwrap();
    let offset = directory.write_data(&jpeg[..]).unwrap();
    for (tag, value) in [
        (Tag::ImageWidth, SIDE),
        (Tag::ImageLength, SIDE),
        (Tag::RowsPerStrip, SIDE),
        (Tag::SamplesPerPixel, 3),
        (Tag::BitsPerSample, 8),
        (Tag::Compression, CompressionMethod::ModernJPEG.to_u16()),
        (
            Tag::PhotometricInterpretation,
            PhotometricInterpretation::RGB.to_u16(),
        ),
        (Tag::StripOffsets, offset as u16),
        (Tag::StripByteCounts, jpeg.len() as u16),
    ] {
        directory.write_tag(tag, value).unwrap();
    }
    directory.finish().unwrap();
    file.into_inner()
}

#[test]
fn jpeg_compressed_tiff_has_the_pixels_of_earlier_releases() {
    let image = crate::images::decode::decode(&jpeg_compressed_tiff()).unwrap();
    let digest = blake3::hash(image.as_raw()).to_hex();
    // These files are decoded by zune-jpeg, whose version `deny.toml` limits.
    assert_eq!(&digest[..32], "f89ce9a18f70895cd04a7cb3dde7400f");
}
