//! Fuzz target for the URLs of remote files, and the responses of buckets and web servers.

use std::path::{Component, Path};
use std::time::{Duration, SystemTime};

use convoy_stores::parsers::{ErrorBody, Page, ResponseHead, requested_wait};
use convoy_stores::{file_name, redacted, relative_name};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

pub(crate) fn fuzz_response(bytes: &[u8]) {
    for (key, _, _) in Page::parse(bytes).into_iter().flat_map(|page| page.objects) {
        assert_no_path_traversal(&key);
    }
    let region = ErrorBody::parse(bytes).region.unwrap_or_default();
    assert!(
        !region.contains(['/', '@', ':']),
        "{region:?} would change a host"
    );
    let text = String::from_utf8_lossy(bytes);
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
         <Contents><Key>a//./b&amp;.jpg</Key><Size>7</Size><ETag>\"x\"</ETag></Contents></ListBucketResult>",
        "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>",
        "content-range: bytes 3-6/7\ncontent-length: 4\netag: W/\"x\"\nratelimit: \"resolvers\";r=0;t=217",
        "retry-after: Thu, 01 Jan 2026 00:00:00 GMT",
        "https://me:password@example.com:8443/photos/a%2F..%2Fb.tar?sig=1",
        "s3://bucket/photos//train-{0..9}.tar",
    ];
    seeds.map(|seed| seed.as_bytes().to_vec()).to_vec()
}
