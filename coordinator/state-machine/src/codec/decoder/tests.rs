use std::collections::BTreeMap;
use std::fmt::Debug;

use serde::{Deserialize, Serialize};

use super::*;

fn encode(value: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::new();
    let mut serializer = rmp_serde::Serializer::new(&mut bytes).with_struct_map();
    value.serialize(&mut serializer).unwrap();
    bytes
}

fn read<T: for<'de> Deserialize<'de>>(mut bytes: &[u8]) -> Result<T, Error> {
    let value = decode(&mut bytes)?;
    assert!(bytes.is_empty(), "{bytes:?} is left");
    Ok(value)
}

#[track_caller]
fn assert_round_trip<T: for<'de> Deserialize<'de> + Serialize + PartialEq + Debug>(value: T) {
    assert_eq!(read::<T>(&encode(&value)).unwrap(), value);
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum TestEnum {
    Empty,
    One(Option<u8>),
    Two(i8, String),
    Named {
        unit: (),
        shares: BTreeMap<u32, f32>,
    },
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct UnitStruct;

#[test]
fn numbers_of_every_width_round_trip() {
    for shift in 0..64 {
        let value = u64::MAX >> shift;
        assert_round_trip(value);
        assert_round_trip(value.cast_signed());
        assert_round_trip(-value.cast_signed().saturating_abs());
    }
    assert_round_trip(f64::MIN_POSITIVE);
    assert_round_trip(-1.5_f32);
}

#[test]
fn strings_and_collections_of_every_length_round_trip() {
    for length in [0, 1, 15, 16, 31, 32, 255, 256, 65_535, 65_536, 200_000] {
        assert_round_trip("x".repeat(length));
        assert_round_trip(vec![true; length]);
        assert_round_trip((0..length).map(|key| (key, ())).collect::<BTreeMap<_, _>>());
    }
}

#[test]
fn enum_variants_round_trip() {
    let shares = BTreeMap::from([(7, 0.5)]);
    assert_round_trip(vec![
        TestEnum::Empty,
        TestEnum::One(None),
        TestEnum::One(Some(3)),
        TestEnum::Two(-4, "é".to_owned()),
        TestEnum::Named { unit: (), shares },
    ]);
    assert_round_trip((UnitStruct, 'c', Some(UnitStruct)));
}

#[test]
fn type_mismatch_names_the_found_and_expected_types() {
    let error_message = |bytes: &[u8]| read::<Vec<u8>>(bytes).unwrap_err().to_string();
    assert_eq!(
        error_message(&encode(&"text")),
        "invalid type: string, expected a sequence"
    );
    assert_eq!(
        error_message(&encode(&[1_000])),
        "invalid value: integer `1000`, expected u8"
    );
    let variant_error = read::<TestEnum>(&encode(&"Two")).unwrap_err().to_string();
    assert_eq!(
        variant_error,
        "invalid type: unit variant, expected tuple variant"
    );
}

#[test]
fn huge_length_prefix_without_data_does_not_exhaust_memory() {
    // A string, byte array, list and map that each claim a length of 4 billion.
    for marker in [0xdb, 0xc6, 0xdd, 0xdf] {
        let bytes = [marker, 0xff, 0xff, 0xff, 0xff, 1];
        assert!(read::<de::IgnoredAny>(&bytes).is_err());
        assert!(read::<String>(&bytes).is_err());
        assert!(read::<Vec<u64>>(&bytes).is_err());
    }
}

#[test]
fn nesting_depth_is_limited() {
    #[derive(Debug, Deserialize)]
    struct Nested(#[expect(dead_code, reason = "only read")] Vec<Nested>);
    let deep = vec![0x91; 1_000_000];
    assert!(matches!(
        read::<Nested>(&deep),
        Err(Error::DepthLimitExceeded)
    ));
    let mut skipped = deep;
    skipped.push(0xc0);
    assert!(read::<de::IgnoredAny>(&skipped).is_ok());
}
