//! Fuzz targets for the URLs of remote files, the responses of their servers, and shard indexes.

use std::path::{Component, Path};
use std::time::{Duration, SystemTime};

use convoy_common::config::SpotCloud;
use convoy_data::stream::parse_index_file;
use convoy_stores::parsers::{ErrorBody, Page, ResponseHead, TreePage, is_notice, requested_wait};
use convoy_stores::{file_name, redacted, relative_name};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

pub(crate) fn fuzz_response(bytes: &[u8]) {
    for object in Page::parse(bytes).into_iter().flat_map(|page| page.objects) {
        assert_no_path_traversal(&object.key);
    }
    let region = ErrorBody::parse(bytes).region.unwrap_or_default();
    assert!(
        !region.contains(['/', '@', ':']),
        "{region:?} would change a host"
    );
    let text = String::from_utf8_lossy(bytes);
    for cloud in SpotCloud::ALL {
        let warning = is_notice(cloud, "pool_1", &text).err().unwrap_or_default();
        assert!(!warning.contains(char::is_control), "{warning:?}");
    }
    if let Ok(name) = file_name(&text) {
        assert_no_path_traversal(&name);
    }
    let redacted_url = redacted(&text);
    assert!(
        redacted_url
            .split_once("://")
            .is_none_or(|(_, rest)| !rest.contains('?'))
    );
    let headers: HeaderMap = text.lines().filter_map(parse_header).collect();
    for status in [
        StatusCode::OK,
        StatusCode::PARTIAL_CONTENT,
        StatusCode::RANGE_NOT_SATISFIABLE,
    ] {
        let _ = ResponseHead::parse(status, &headers);
    }
    let wait = requested_wait(
        StatusCode::TOO_MANY_REQUESTS,
        &headers,
        SystemTime::UNIX_EPOCH,
    );
    assert!(wait < Some(Duration::from_secs(600)), "{wait:?}");
}

fn parse_header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(": ")?;
    Some((name.parse().ok()?, value.parse().ok()?))
}

fn assert_no_path_traversal(name: &str) {
    if let Ok(name) = relative_name(name) {
        let mut parts = Path::new(&name).components();
        assert!(
            parts.all(|part| matches!(part, Component::Normal(_))),
            "{name:?}"
        );
    }
}

pub(crate) fn response_seeds() -> Vec<Vec<u8>> {
    let seeds = [
        "<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>a</NextContinuationToken>\
         <Contents><Key>a//./b&amp;.jpg</Key><Size>7</Size><ETag>\"x\"</ETag>\
         <LastModified>2026-01-02T03:04:05.000Z</LastModified></Contents></ListBucketResult>",
        "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>",
        "content-range: bytes 3-6/7\ncontent-length: 4\netag: W/\"x\"\nratelimit: \"resolvers\";r=0;t=217",
        "retry-after: Thu, 01 Jan 2026 00:00:00 GMT",
        "https://me:password@example.com:8443/photos/a%2F..%2Fb.tar?sig=1",
        r#"{"action": "stop", "Events": [{"EventType": "Preempt", "Resources": ["pool_1"]}]}"#,
        "s3://bucket/photos//train-{0..9}.tar",
        "hf://datasets/lab/pets@refs/convert/parquet/data/a%20b.parquet",
    ];
    seeds.map(|seed| seed.as_bytes().to_vec()).to_vec()
}

/// The first line is a header, and the rest the body.
pub(crate) fn fuzz_hub_listing(bytes: &[u8]) {
    let text = String::from_utf8_lossy(bytes);
    let (header, body) = text.split_once('\n').unwrap_or_default();
    let page = TreePage::parse(
        "data/",
        &HeaderMap::from_iter(parse_header(header)),
        body.as_bytes(),
    );
    for file in page.into_iter().flat_map(|page| page.files) {
        assert_eq!(relative_name(&file.name).ok(), Some(file.name));
    }
}

pub(crate) fn hub_listing_seeds() -> Vec<Vec<u8>> {
    let seed = r#"link: <https://example.com/tree/main?recursive=true&cursor=a>; rel="next"
        [{"type":"directory","path":"data/a"},{"type":"file","path":"data/../b","size":1,"oid":"c"},
        {"type":"file","path":"data/a/./0.tar","size":7,"oid":"a","lfs":{"oid":"b","size":7}}]"#;
    vec![seed.into()]
}

pub(crate) fn fuzz_shard_index(bytes: &[u8]) {
    let (images, length) = parse_index_file(bytes).unwrap_or_default();
    let mut end = 0;
    for [offset, bytes] in images {
        assert!(offset >= end, "images overlap at byte {offset}");
        end = offset.saturating_add(bytes);
    }
    assert!(end <= length, "an image ends at byte {end} of {length}");
}

pub(crate) fn shard_index_seeds() -> Vec<Vec<u8>> {
    let seeds = [
        r#"{"tar":{"bytes":5120,"classes":["a"],"images":[{"name":"0.jpg","offset":512,"bytes":90,
            "label":"0","crc":7},{"name":"1.jpg","offset":2560,"bytes":90,"label":null}]}}"#,
        r#"{"counted":{"bytes":5120,"images":2,"classes":2}}"#,
        r#"{"parquet":{"header":["image"],"rows":[{"image":"a.parquet.tar/00000000.jpg"}],
            "image_chunks":[[{"first_row":0,"bytes":{"start":4,"end":90},
            "format":{"rows":1,"codec":"snappy","non_null_level":2}}]],
            "types":{"images":["image"],"class_names":{}}}}"#,
    ];
    seeds.map(Vec::from).to_vec()
}
