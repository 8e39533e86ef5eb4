//! Buckets: listings, regions, endpoints, and public access.

use std::thread;

use super::server::{Reply, Request, Server};
use super::{assert_says, environment, named, open, read};
use crate::address::decoded;
use crate::{Remote, StoreError};

const KEYS: [(&str, &str); 2] = [
    ("AWS_ACCESS_KEY_ID", "id"),
    ("AWS_SECRET_ACCESS_KEY", "secret"),
];
/// Keys on one page of a listing.
const PAGE: usize = 2;

/// The bucket `bucket` with these sorted keys. Each file contains its key.
fn bucket(request: &Request, keys: &[&str]) -> Reply {
    let Some(query) = request.target.strip_prefix("/bucket?") else {
        let key = decoded(request.target.strip_prefix("/bucket/").unwrap());
        return match keys.contains(&&*key) {
            true => Reply::file(request, &key),
            false => Reply::new(404, "<Error><Code>NoSuchKey</Code></Error>"),
        };
    };
    let parameter = |name| {
        query
            .split('&')
            .find_map(|pair| pair.strip_prefix(name))
            .map(decoded)
    };
    let prefix = parameter("prefix=").unwrap();
    let first = parameter("continuation-token=").map_or(0, |token| token[2..].parse().unwrap());
    let keys: Vec<_> = keys
        .iter()
        .filter(|key| key.starts_with(&prefix))
        .skip(first)
        .collect();
    let object = |key: &&&str| {
        let (size, key) = (key.len(), key.replace('&', "&amp;"));
        format!(
            "<Contents><Key>{key}</Key><ETag>&quot;v1&quot;</ETag><Size>{size}</Size></Contents>"
        )
    };
    let mut xml: String = keys.iter().take(PAGE).map(object).collect();
    if keys.len() > PAGE {
        let next = first + PAGE;
        xml += &format!(
            "<IsTruncated>true</IsTruncated><NextContinuationToken>+/{next}</NextContinuationToken>"
        );
    }
    Reply::new(
        200,
        &format!(
            "<?xml version=\"1.0\"?>\n<ListBucketResult xmlns=\"s3\">{xml}</ListBucketResult>"
        ),
    )
}

fn open_at(server: &Server, address: &str, variables: &[(&str, &str)]) -> Remote {
    let endpoints = [
        ("AWS_ENDPOINT_URL", &*server.address),
        ("STORAGE_EMULATOR_HOST", &*server.address),
    ];
    open(address, &[&endpoints, variables].concat())
}

#[test]
fn public_bucket_is_listed_page_by_page_and_read_by_several_threads() {
    const FILES: [&str; 6] = [
        "my photos/",
        "my photos/ a&b+c%20?.jpg ",
        "my photos/cats/1.jpg",
        "my photos/cats/ü.jpg",
        "my photos/dogs/1.jpg",
        "my photos2/other.jpg",
    ];
    for address in ["s3://bucket/my photos", "gs://bucket/my%20photos/"] {
        let server = Server::new(|request| bucket(request, &FILES));
        let remote = open_at(&server, address, &[]);
        let files = remote.list().unwrap();
        let keys: Vec<_> = files
            .iter()
            .map(|file| format!("my photos/{}", file.name))
            .collect();
        assert_eq!(keys, FILES[1..5]);
        thread::scope(|scope| {
            for (file, key) in files.iter().zip(&keys) {
                scope.spawn(|| assert_eq!(read(&remote, file, 0).unwrap(), *key));
            }
        });
        let names: Vec<_> = files.iter().map(|file| file.name.clone()).collect();
        assert_eq!(remote.stat_all(&names).unwrap(), files);
        assert_eq!(remote.list_starting_with("ca").unwrap(), files[1..3]);
        assert!(server.headers("authorization").iter().all(String::is_empty));
    }
}

#[test]
fn keys_that_are_no_paths_get_names_that_are_and_another_process_can_read_them() {
    const FILES: [&str; 6] = ["p/../x", "p/./dot", "p//lead", "p/a//b", "p/c//d", "p/c/d"];
    let server = Server::new(|request| bucket(request, &FILES));
    let files = open_at(&server, "s3://bucket/p", &KEYS).list().unwrap();
    let another = open_at(&server, "s3://bucket/p", &KEYS);
    let found: Vec<_> = files
        .iter()
        .map(|file| format!("{} {}", file.name, read(&another, file, 0).unwrap()))
        .collect();
    assert_eq!(
        found,
        ["a/b p/a//b", "c/d p/c/d", "dot p/./dot", "lead p//lead"]
    );
}

#[test]
fn files_of_a_manifest_get_their_sizes_from_a_listing_if_there_may_be_one() {
    let names = ["b/2", "./b/1", "b/2", "b/gone"].map(str::to_owned);
    for (may_list, expected) in [(true, [Some(3), Some(3), None]), (false, [None; 3])] {
        let server = Server::new(move |request| match may_list {
            true => bucket(request, &["a/1", "b/1", "b/2", "b/3"]),
            false => Reply::new(403, ""),
        });
        let files = open_at(&server, "s3://bucket", &[])
            .describe(&names)
            .unwrap();
        assert_eq!(
            files.iter().map(|file| file.bytes).collect::<Vec<_>>(),
            expected
        );
        assert!(
            server
                .targets()
                .iter()
                .all(|target| target.ends_with("prefix=b%2F"))
        );
    }
}

#[test]
fn listing_that_is_none_or_incomplete_is_an_error() {
    for (xml, expected) in [
        ("<html><body>Log in</body></html>", "no listing"),
        (
            "<ListBucketResult><IsTruncated>true</IsTruncated></ListBucketResult>",
            "breaks off",
        ),
        (
            "<ListBucketResult><NextContinuationToken>1</NextContinuationToken></ListBucketResult>",
            "repeats a page",
        ),
    ] {
        let server = Server::new(move |_| Reply::new(200, xml));
        assert_says(
            &open_at(&server, "s3://bucket", &[]).list().unwrap_err(),
            expected,
        );
    }
}

#[test]
fn region_of_the_bucket_is_learned_from_its_first_answer() {
    let redirects: [fn() -> Reply; 2] = [
        || Reply::new(301, "").with("x-amz-bucket-region", "eu-west-1"),
        || {
            Reply::new(
                400,
                "<Error><Code>AuthorizationHeaderMalformed</Code><Region>eu-west-1</Region></Error>",
            )
        },
    ];
    for redirect in redirects {
        let server = Server::new(move |request| {
            match request
                .header("authorization")
                .contains("/eu-west-1/s3/aws4_request")
            {
                true => bucket(request, &["a"]),
                false => redirect(),
            }
        });
        let remote = open_at(&server, "s3://bucket", &KEYS);
        assert_eq!(read(&remote, &remote.list().unwrap()[0], 0).unwrap(), "a");
        assert_eq!(server.requests().len(), 3);
    }
}

#[test]
fn denial_names_the_credentials_and_the_cure_but_no_signature() {
    let server = Server::new(|request| {
        let signature = request.header("authorization");
        Reply::new(
            403,
            &format!("<Error><Code>AccessDenied</Code><Message>{signature}</Message></Error>"),
        )
    });
    let skipping = [KEYS[0], KEYS[1], ("AWS_SKIP_SIGNATURE", "true")];
    for (address, variables, expected) in [
        (
            "s3://bucket",
            &KEYS[..],
            "AccessDenied; the credentials of AWS_ACCESS_KEY_ID",
        ),
        ("s3://bucket", &[], "no credentials: run `aws configure`"),
        ("s3://bucket", &skipping, "unset AWS_SKIP_SIGNATURE"),
        ("gs://bucket", &[], "no credentials: run `gcloud auth"),
    ] {
        let error = open_at(&server, address, variables).stat("a").unwrap_err();
        assert!(matches!(error, StoreError::Forbidden { .. }), "{error}");
        assert_says(&error, expected);
        assert!(!error.to_string().contains("Signature="), "{error}");
    }
}

#[test]
fn web_address_of_a_bucket_is_signed_only_after_a_denial_and_only_for_the_known_endpoint() {
    let private = || {
        Server::new(|request| match request.header("authorization") {
            "" if request.target.contains("private") => Reply::new(403, ""),
            _ => bucket(request, &["p/private", "p/public"]),
        })
    };
    let (server, stranger) = (private(), private());
    let remote = open_at(&server, &format!("{}/bucket/p", server.address), &KEYS);
    for name in ["public", "private", "private"] {
        assert_eq!(read(&remote, &named(name), 0).unwrap(), format!("p/{name}"));
    }
    let signed: Vec<_> = server
        .headers("authorization")
        .iter()
        .map(|value| !value.is_empty())
        .collect();
    assert_eq!(signed, [false, false, true, true]);
    let remote = open_at(&server, &format!("{}/bucket/p", stranger.address), &KEYS);
    assert!(remote.stat("private").is_err());
    assert_eq!(stranger.headers("authorization"), [""]);
}

#[test]
fn wrong_addresses_and_settings_are_named() {
    for (address, variable, expected) in [
        ("s3:///", KEYS[0], "the name of a bucket consists of"),
        ("s3://bucket/a?b", KEYS[0], "a bucket takes no query"),
        ("s3://bucket", ("AWS_REGION", "a/b"), "\"a/b\" is no region"),
        (
            "s3://bucket",
            ("AWS_ENDPOINT_URL", "minio:9000"),
            "is not of the form",
        ),
        (
            "s3://bucket",
            ("AWS_PROFILE", "typo"),
            "there is no AWS profile \"typo\"",
        ),
    ] {
        assert_says(
            &Remote::new(address, false, &environment(&[variable])).unwrap_err(),
            expected,
        );
    }
}

#[test]
fn object_that_google_decompresses_may_outgrow_its_listed_size() {
    const CONTENT: &str = "much longer than what is stored";
    for absent in ["", "content-length", "etag"] {
        let server = Server::new(move |request| {
            let reply = Reply::new(200, CONTENT)
                .with("x-goog-stored-content-encoding", "gzip")
                .with("etag", "W/\"v1\"")
                .with("last-modified", "Thu, 01 Jan 2026 00:00:00 GMT")
                .without(absent);
            match request.number {
                0 => bucket(request, &["a.csv"]),
                1 if absent != "content-length" => reply.cut(9),
                _ => reply,
            }
        });
        let remote = open_at(&server, "gs://bucket", &[]);
        let files = remote.list().unwrap();
        assert_eq!(read(&remote, &files[0], 0).unwrap(), CONTENT, "{absent}");
    }
}

#[test]
fn bucket_in_the_host_is_listed_at_the_root_path() {
    let style = [("AWS_VIRTUAL_HOSTED_STYLE_REQUEST", "true")];
    for keys in [&KEYS[..], &[]] {
        let server = Server::new(|_| Reply::new(200, "<ListBucketResult/>"));
        open_at(&server, "s3://bucket/p", &[keys, &style].concat())
            .list()
            .unwrap();
        assert_eq!(server.targets(), ["/?list-type=2&prefix=p%2F"]);
    }
}
