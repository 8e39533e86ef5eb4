//! Tests resolving dataset addresses to files, against a mock that acts as both a web server and an
//! S3 bucket.

use std::collections::BTreeMap;
use std::io::{self, BufRead, BufReader, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use convoy_stores::Environment;

use super::packed::{MANIFEST, TABLE, from_hex};
use crate::ImagesError;
use crate::images::remote::{RemoteFiles, remote_files};

type Files = BTreeMap<&'static str, Vec<u8>>;

/// Serves files below `/bucket/`, and records the target and the range of each request.
struct MockServer {
    address: String,
    requests: Arc<Mutex<Vec<(String, String)>>>,
}

fn listing(files: &Files, prefix: &str) -> String {
    let prefix = prefix.replace("%2F", "/");
    let matching = files.iter().filter(|(name, _)| name.starts_with(&prefix));
    let object = |(name, bytes): (_, &Vec<u8>)| {
        format!(
            "<Contents><Key>{name}</Key><Size>{}</Size></Contents>",
            bytes.len()
        )
    };
    format!(
        "<ListBucketResult>{}</ListBucketResult>",
        matching.map(object).collect::<String>()
    )
}

fn handle_request(
    mut stream: TcpStream,
    files: &Files,
    log: &Mutex<Vec<(String, String)>>,
) -> io::Result<()> {
    let lines = BufReader::new(&stream).lines().map_while(Result::ok);
    let lines: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let target = lines[0].split(' ').nth(1).unwrap();
    let range = lines
        .iter()
        .find_map(|line| line.strip_prefix("range: bytes="))
        .unwrap_or("0-");
    log.lock()
        .unwrap()
        .push((target.to_owned(), range.to_owned()));
    let name = target
        .split('?')
        .next()
        .unwrap()
        .trim_start_matches("/bucket/");
    let (head, body) = match (target.split_once("prefix="), files.get(name)) {
        (Some((_, prefix)), _) => ("200 OK".to_owned(), listing(files, prefix).into_bytes()),
        (None, Some(bytes)) => {
            let (first, last) = range.split_once('-').unwrap();
            let (first, last) = (
                first.parse().unwrap(),
                last.parse().unwrap_or(bytes.len() - 1),
            );
            let head = format!(
                "206 Part\r\ncontent-range: bytes {first}-{last}/{}",
                bytes.len()
            );
            (head, bytes[first..=last].to_vec())
        }
        (None, None) => ("404 Not Found".to_owned(), Vec::new()),
    };
    write!(
        stream,
        "HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n",
        body.len()
    )?;
    stream.write_all(&body)
}

impl MockServer {
    fn new() -> Self {
        let names = [
            "folders/cats/1.jpg",
            "folders/.git/2.jpg",
            "folders/notes.md",
            "folders/labels/1.txt",
            "folders/unpacked.zip",
            "shards/classes.txt",
            "shards/test-0.tar",
            "shards/train-0.tar",
            "shards/train-1.tar",
            "listed/a.png",
            "listed/b.png",
            "listed/more/c.png",
        ];
        let mut files: Files = names.map(|name| (name, b"bytes".to_vec())).into();
        files.extend([
            (
                "listed/list.csv",
                b"file,label\nmore\\c.png,x\n./a.png,y\na.png,y\n".to_vec(),
            ),
            ("listed/outside.csv", b"file,label\n../a.png,x\n".to_vec()),
            ("listed/wrong.csv", b"name\na.png\n".to_vec()),
            ("listed/list.parquet", from_hex(MANIFEST)),
            ("listed/images.parquet", from_hex(TABLE)),
            ("listed/wrong.parquet", b"no Parquet file".to_vec()),
        ]);
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}", listener.local_addr().unwrap());
        let requests = Arc::default();
        let log = Arc::clone(&requests);
        thread::spawn(move || {
            for stream in listener.incoming() {
                // The client may have disconnected.
                let _ = handle_request(stream.unwrap(), &files, &log);
            }
        });
        Self { address, requests }
    }

    /// Resolves `address`, after replacing a `web:` prefix with the bucket's HTTP URL.
    fn find(&self, address: &str) -> Result<RemoteFiles, ImagesError> {
        let variables = [
            ("AWS_ENDPOINT_URL", &*self.address),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ];
        let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let address = address.replace("web:", &format!("{}/bucket/", self.address));
        remote_files(
            &crate::Files::default(),
            &address,
            &Environment::from_variables(variables),
        )
    }

    fn take_requests(&self) -> Vec<(String, String)> {
        std::mem::take(&mut self.requests.lock().unwrap())
    }
}

#[test]
fn address_resolves_to_a_folder_pattern_archive_or_manifest() {
    let server = MockServer::new();
    let shards = "classes.txt train-0.tar train-1.tar";
    for (address, entry, expected) in [
        ("s3://bucket/folders/", "", "cats/1.jpg labels/1.txt"),
        ("web:folders/unpacked.zip", "unpacked.zip", "unpacked.zip"),
        ("s3://bucket/shards/train-*.tar", "train-*.tar", shards),
        (
            "web:shards/train-{0..1}.tar?download=true",
            "train-{0..1}.tar",
            shards,
        ),
        (
            "web:shards/test-0.tar?X-Amz-Signature=a/b",
            "test-0.tar",
            "classes.txt test-0.tar",
        ),
        (
            "s3://bucket/listed/list.csv",
            "list.csv",
            "a.png list.csv more/c.png",
        ),
        (
            "web:listed/list.csv",
            "list.csv",
            "a.png? list.csv more/c.png?",
        ),
        (
            "web:listed/list.parquet",
            "list.parquet",
            "a.png? b.png? list.parquet",
        ),
        (
            "web:listed/images.parquet",
            "images.parquet",
            "images.parquet",
        ),
    ] {
        let resolved = server.find(address).unwrap();
        let unknown_size_mark = |bytes: Option<u64>| if bytes.is_none() { "?" } else { "" };
        let names: Vec<_> = resolved
            .files
            .iter()
            .map(|file| file.name.clone() + unknown_size_mark(file.bytes))
            .collect();
        assert_eq!(
            (&*resolved.entry, &*names.join(" ")),
            (entry, expected),
            "{address}"
        );
        let mut full_downloads = server.take_requests();
        full_downloads.retain(|(target, range)| {
            range == "0-" && !target.contains("prefix=") && !target.contains("/list.")
        });
        assert_eq!(full_downloads, [], "only a manifest is downloaded");
    }
}

#[test]
fn errors_name_the_address_without_its_query() {
    let server = MockServer::new();
    for (address, expected) in [
        (
            "s3://bucket/nothing",
            "s3://bucket/nothing/: there is no such file",
        ),
        (
            "s3://bucket/shards/x*.tar",
            "shards/x*.tar: there is no such file",
        ),
        (
            "web:shards/train-{0..9}.tar?secret",
            "train-2.tar: there is no such file",
        ),
        ("web:folders/?secret", "web server can't be listed"),
        (
            "web:listed/wrong.csv?secret",
            "listed/wrong.csv\", line 1: there is no column",
        ),
        (
            "web:listed/wrong.parquet?secret",
            "listed/wrong.parquet\" can't be used",
        ),
        (
            "web:listed/outside.csv",
            "not a relative path inside the manifest's folder",
        ),
    ] {
        let error = server.find(address).unwrap_err().to_string();
        assert!(
            error.contains(expected) && !error.contains("secret"),
            "{error}"
        );
    }
    let error = ImagesError::one_class("https://example.com/a.tar?secret".as_ref(), "cat");
    assert!(
        error
            .to_string()
            .starts_with("\"https://example.com/a.tar\": all"),
        "{error}"
    );
}
