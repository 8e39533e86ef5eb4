//! Tests downloading and caching datasets from a web server and an S3 bucket, using local mock
//! servers.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{self, Receiver};

use harness::{TestBench, files_below};

use crate::inputs::assert_contains_all;

/// A Parquet file with three images.
const PARQUET_HEX: &str = include_str!("../../worker/data/testdata/images.hex");

fn parquet_bytes() -> Vec<u8> {
    let digits = Vec::from_iter(PARQUET_HEX.chars().filter_map(|digit| digit.to_digit(16)));
    Vec::from_iter(digits.chunks(2).map(|pair| (16 * pair[0] + pair[1]) as u8))
}

/// Serves the Parquet file over HTTP. The channel gets a message for each full download.
fn serve_parquet() -> (SocketAddr, Receiver<()>) {
    let table = parquet_bytes();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (sender, downloads)) = (listener.local_addr().unwrap(), mpsc::channel());
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let lines = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            if !lines[0].contains(".parquet") {
                let _ = write!(stream, "HTTP/1.0 404 Not Found\r\n\r\n");
                continue;
            }
            let range = lines
                .iter()
                .find_map(|line| line.strip_prefix("range: bytes="));
            if range.is_none_or(|range| range == "0-") {
                let _ = sender.send(());
            }
            let length = table.len();
            let head =
                format!("HTTP/1.0 200 OK\r\netag: \"1\"\r\ncontent-length: {length}\r\n\r\n");
            let _ = stream.write_all(&[head.as_bytes(), &table].concat());
        }
    });
    (address, downloads)
}

#[test]
fn unchanged_parquet_file_is_downloaded_once_and_unpacked_once() {
    let (bench, (address, downloads)) = (TestBench::new(), serve_parquet());
    let spec = format!(
        r#"name = "table"
model = {{ name = "small_cnn" }}
data = {{ format = "images", train = "http://{address}/train.parquet", test = "http://{address}/train.parquet", image_size = 16 }}
training = {{ epochs = 1, global_batch = 3, data_shards = 1 }}
optimizer = {{ name = "sgd", learning_rate = 0.01 }}
checkpoints = {{ folder = "checkpoints" }}"#
    );
    fs::write(bench.folder.path().join("job.toml"), spec).unwrap();
    let store = bench.folder.path().join("store");
    for line in [
        "run job.toml --workers 1",
        "evaluate table-1 --data job.toml",
    ] {
        let output = bench
            .command(line)
            .env("CONVOY_CACHE", &store)
            .output()
            .unwrap();
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(downloads.try_iter().count(), 1);
    assert_eq!(files_below(&store.join("unpacked")).len(), 1);
    let views = store.join("views");
    assert!(
        files_below(&views)
            .iter()
            .all(|file| views.join(file).is_symlink())
    );
}

/// Serves a bucket with the Parquet file at `all/train/rows.parquet`. The channel gets a message
/// for each request for the file.
fn serve_bucket() -> (SocketAddr, Receiver<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, (sender, downloads)) = (listener.local_addr().unwrap(), mpsc::channel());
    let listing = format!(
        "<ListBucketResult><IsTruncated>false</IsTruncated><Contents><Key>all/train/rows.parquet</Key>\
         <ETag>\"1\"</ETag><Size>{}</Size></Contents></ListBucketResult>",
        parquet_bytes().len()
    );
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let lines = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            let (status, body) = if lines[0].contains("list-type") {
                (200, listing.clone().into_bytes())
            } else if lines[0].contains(".parquet") {
                let _ = sender.send(());
                (200, parquet_bytes())
            } else {
                (404, Vec::new())
            };
            let head = format!(
                "HTTP/1.0 {status} -\r\netag: \"1\"\r\ncontent-length: {}\r\n\r\n",
                body.len()
            );
            let _ = stream.write_all(&[head.as_bytes(), &body].concat());
        }
    });
    (address, downloads)
}

fn check_bucket(bench: &TestBench, address: SocketAddr, folder: &str) -> Command {
    let mut command = bench.command(&format!("data check s3://photos/{folder}"));
    command
        .env("CONVOY_CACHE", bench.folder.path().join("store"))
        .env("AWS_ENDPOINT_URL", format!("http://{address}"))
        .envs(["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"].map(|name| (name, "test")))
        .env("AWS_EC2_METADATA_DISABLED", "true");
    command
}

#[test]
fn bucket_subfolder_is_not_downloaded_again_after_its_parent() {
    let (bench, (address, downloads)) = (TestBench::new(), serve_bucket());
    for (folder, requests) in [("all", 1), ("all/train", 0)] {
        let output = check_bucket(&bench, address, folder).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        assert_eq!(downloads.try_iter().count(), requests, "{folder}");
    }
}

/// Starts an HTTP server that calls `reply` with each request line and its connection. Returns the
/// URL.
pub(crate) fn serve_with(reply: impl Fn(&str, TcpStream) + Clone + Send + 'static) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let lines = BufReader::new(&stream).lines().map_while(Result::ok);
            let lines = Vec::from_iter(lines.take_while(|line| !line.is_empty()));
            let reply = reply.clone();
            std::thread::spawn(move || reply(&lines[0], stream));
        }
    });
    url
}

#[test]
fn https_proxy_takes_precedence_and_its_error_suggests_no_proxy() {
    let proxy = |status: u16| {
        serve_with(move |_, mut stream| write!(stream, "HTTP/1.1 {status} -\r\n\r\n").unwrap())
    };
    let bench = TestBench::new();
    let output = bench
        .command("data check https://store.invalid/train.tar")
        .env("ALL_PROXY", proxy(407))
        .env("https_proxy", proxy(403))
        .env("no_proxy", "other.invalid")
        .output()
        .unwrap();
    assert_contains_all(
        &String::from_utf8_lossy(&output.stderr),
        &["403", "no_proxy"],
    );
}

#[test]
fn concurrent_tasks_download_a_bucket_once_even_if_flock_is_a_no_op() {
    let (bench, (address, downloads)) = (TestBench::new(), serve_bucket());
    let folder = bench.folder.path();
    fs::write(
        folder.join("flock.c"),
        "int flock(int fd, int how) { return 0; }",
    )
    .unwrap();
    let mut compiler = Command::new("cc");
    compiler.args(["-shared", "-o", "flock.so", "flock.c"]);
    assert!(compiler.current_dir(folder).status().unwrap().success());
    let tasks = [(); 8].map(|()| {
        let mut task = check_bucket(&bench, address, "all");
        task.env("LD_PRELOAD", folder.join("flock.so"));
        std::thread::spawn(move || task.output().unwrap())
    });
    for output in tasks.map(|task| task.join().unwrap()) {
        assert!(output.status.success(), "{output:?}");
    }
    assert_eq!(downloads.try_iter().count(), 1);
}
