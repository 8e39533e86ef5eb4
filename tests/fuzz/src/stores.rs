//! Addresses of remote files, and what buckets and web servers answer.

use std::path::{Component, Path};
use std::time::{Duration, SystemTime};

use convoy_stores::parsers::{ErrorBody, Page, ResponseHead, requested_wait};
use convoy_stores::{file_name, redacted, relative_name};
use http::{HeaderMap, HeaderName, HeaderValue, StatusCode};

pub(crate) fn answer(bytes: &[u8]) {
    for (key, _, _) in Page::parse(bytes).into_iter().flat_map(|page| page.objects) {
        stays_below(&key);
    }
    let region = ErrorBody::parse(bytes).region.unwrap_or_default();
    assert!(
        !region.contains(['/', '@', ':']),
        "{region:?} would change a host"
    );
    let text = String::from_utf8_lossy(bytes);
    if let Ok(name) = file_name(&text) {
        stays_below(&name);
    }
    let shown = redacted(&text);
    assert!(
        shown
            .split_once("://")
            .is_none_or(|(_, rest)| !rest.contains('?'))
    );
    let headers: HeaderMap = text.lines().filter_map(header).collect();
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

fn header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(": ")?;
    Some((name.parse().ok()?, value.parse().ok()?))
}

fn stays_below(name: &str) {
    if let Ok(name) = relative_name(name) {
        let mut parts = Path::new(&name).components();
        assert!(
            parts.all(|part| matches!(part, Component::Normal(_))),
            "{name:?}"
        );
    }
}

pub(crate) fn answers() -> Vec<Vec<u8>> {
    let answers = [
        "<ListBucketResult><IsTruncated>true</IsTruncated><NextContinuationToken>a</NextContinuationToken>\
         <Contents><Key>a//./b&amp;.jpg</Key><Size>7</Size><ETag>\"x\"</ETag></Contents></ListBucketResult>",
        "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>",
        "content-range: bytes 3-6/7\ncontent-length: 4\netag: W/\"x\"\nratelimit: \"resolvers\";r=0;t=217",
        "retry-after: Thu, 01 Jan 2026 00:00:00 GMT",
        "https://me:password@example.com:8443/photos/a%2F..%2Fb.tar?sig=1",
        "s3://bucket/photos//train-{0..9}.tar",
    ];
    answers.map(|answer| answer.as_bytes().to_vec()).to_vec()
}
