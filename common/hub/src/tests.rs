//! Tests of downloading, caching and pinning against a scripted local HTTP server.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::thread;

use convoy_common::spec::WeightsSource;
use tempfile::TempDir;

use super::*;

const COMMIT: &str = "0123456789abcdef0123456789abcdef01234567";
/// The hash of the string "weights".
const SHA256: &str = "9a129038d9a00aed0cf6a7ea059ca50a813449061ab87848cf1a13eafdf33b2c";

/// The requests that the server received, and its canned responses.
#[derive(Default)]
struct Script {
    requests: Vec<String>,
    /// Maps "METHOD path" to the status line with headers, and the body.
    responses: BTreeMap<String, (String, &'static str)>,
    one_shot: Vec<(String, (String, &'static str))>,
}

struct Fixture {
    hub: Hub,
    script: Arc<Mutex<Script>>,
    folder: TempDir,
    address: String,
}

fn handle_request(mut stream: TcpStream, script: &Mutex<Script>) {
    let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
    let request_line = lines.next().unwrap().unwrap();
    let headers: Vec<String> = lines
        .map(Result::unwrap)
        .take_while(|line| !line.is_empty())
        .collect();
    let request = request_line.trim_end_matches(" HTTP/1.1").to_owned();
    let mut script = script.lock().unwrap();
    let response = match script.one_shot.iter().position(|(key, _)| *key == request) {
        Some(index) => Some(script.one_shot.remove(index).1),
        None => script.responses.get(&request).cloned(),
    };
    let has_token = headers
        .iter()
        .any(|header| header.contains("Bearer secret"));
    script.requests.push(format!(
        "{request}{}",
        if has_token { " with token" } else { "" }
    ));
    let (head, body) =
        response.unwrap_or_else(|| ("404 Not Found\r\ncontent-length: 0".to_owned(), ""));
    write!(stream, "HTTP/1.1 {head}\r\nconnection: close\r\n\r\n{body}").unwrap();
}

fn hub(endpoint: &str, cache: &TempDir) -> Hub {
    let variables = [
        ("HF_ENDPOINT", endpoint),
        ("HF_TOKEN", "secret\n"),
        ("HF_HUB_CACHE", cache.path().to_str().unwrap()),
    ];
    let variables = variables.map(|(name, value)| (name.to_owned(), value.to_owned()));
    Hub::new(Environment::from_variables(variables))
}

fn hub_address(address: &str) -> HubAddress {
    match WeightsSource::from(PathBuf::from(address)) {
        WeightsSource::Hub(address) => address,
        WeightsSource::File(path) => panic!("{path:?} is a file"),
    }
}

impl Fixture {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}/", listener.local_addr().unwrap());
        let script = Arc::new(Mutex::new(Script::default()));
        let server_script = Arc::clone(&script);
        thread::spawn(move || {
            for stream in listener.incoming() {
                handle_request(stream.unwrap(), &server_script);
            }
        });
        let folder = tempfile::tempdir().unwrap();
        let hub = hub(&address, &folder);
        Self {
            hub,
            script,
            folder,
            address,
        }
    }

    fn respond(&self, request: &str, head: &str, body: &'static str) {
        let responses = &mut self.script.lock().unwrap().responses;
        responses.insert(request.to_owned(), (head.to_owned(), body));
    }

    /// Serves the repository `me/net` with one file.
    fn publish(&self, sha256: &str, bytes: usize) {
        let path = "/me/net/resolve/main/model.safetensors";
        let head = format!(
            "302 Found\r\nlocation: http://127.0.0.1:1/elsewhere\r\nx-repo-commit: {COMMIT}\r\nx-linked-etag: \"{sha256}\"\r\n\
             x-linked-size: {bytes}\r\ncontent-length: 0"
        );
        self.respond(&format!("HEAD {path}"), &head, "");
        let path = path.replace("main", COMMIT);
        self.respond(&format!("HEAD {path}"), &head, "");
        self.respond(
            &format!("GET {path}"),
            "200 OK\r\ncontent-length: 7",
            "weights",
        );
    }

    fn download(&self, address: &str) -> Result<PathBuf, String> {
        let path = self
            .hub
            .download(&hub_address(address), &mut |_| ControlFlow::Continue(()));
        path.map_err(|error| error.to_string())
    }

    fn pin(&self, address: &str) -> Result<String, HubError> {
        Ok(self.hub.pin(&hub_address(address))?.to_string())
    }

    /// Queues a one-shot response, which takes precedence over `respond`.
    fn respond_once(&self, request: &str, head: &str, body: &'static str) {
        let one_shot = &mut self.script.lock().unwrap().one_shot;
        one_shot.push((request.to_owned(), (head.to_owned(), body)));
    }

    fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.script.lock().unwrap().requests)
    }
}

#[test]
fn file_is_downloaded_once_into_the_standard_cache_layout() {
    let fixture = Fixture::new();
    fixture.publish(SHA256, 7);
    let path = fixture.download("hf://me/net").unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"weights");
    let repository = fixture.folder.path().join("models--me--net");
    assert_eq!(
        path,
        repository
            .join("snapshots")
            .join(COMMIT)
            .join("model.safetensors")
    );
    assert_eq!(
        fs::read_to_string(repository.join("refs/main")).unwrap(),
        COMMIT
    );
    let request = "/me/net/resolve/main/model.safetensors with token";
    let fetched = request.replace("main", COMMIT);
    assert_eq!(
        fixture.take_requests(),
        [format!("HEAD {request}"), format!("GET {fetched}")]
    );

    assert_eq!(fixture.download("hf://me/net").unwrap(), path);
    assert_eq!(
        fixture.take_requests(),
        [format!("HEAD {request}")],
        "only whether it is the newest"
    );
    assert_eq!(
        fixture.download(&format!("hf://me/net@{COMMIT}")).unwrap(),
        path
    );
    assert_eq!(fixture.take_requests(), [""; 0], "a commit does not change");
}

#[test]
fn cached_file_is_used_without_a_network() {
    let mut fixture = Fixture::new();
    fixture.publish(SHA256, 7);
    let path = fixture.download("hf://me/net").unwrap();
    let broken = Fixture::new();
    let head_request = "HEAD /me/net/resolve/main/model.safetensors";
    broken.respond(head_request, "no answer of HTTP", "");
    fixture.hub = hub(&broken.address, &fixture.folder);
    assert_eq!(fixture.download("hf://me/net").unwrap(), path);
    assert_eq!(broken.take_requests().len(), 1, "nobody waits for retries");
    broken.respond(
        &head_request.replace("net", "other"),
        "no answer of HTTP",
        "",
    );
    let error = fixture.download("hf://me/other").unwrap_err();
    assert!(
        error.contains("can't be reached") && error.contains("give its path"),
        "{error}"
    );
    fixture.hub = hub(&fixture.address, &fixture.folder);
    let request = "HEAD /me/net/resolve/main/model.safetensors";
    fixture.respond(request, "503 Service Unavailable\r\ncontent-length: 0", "");
    assert_eq!(
        fixture.download("hf://me/net").unwrap(),
        path,
        "nor a hub that is busy"
    );
    fixture.hub.is_offline = true;
    assert_eq!(fixture.download("hf://me/net").unwrap(), path);
    let error = fixture.download("hf://me/other").unwrap_err();
    assert!(error.contains("HF_HUB_OFFLINE"), "{error}");
}

#[test]
fn damaged_and_short_files_leave_nothing() {
    let fixture = Fixture::new();
    for (sha256, bytes, reason) in [
        (SHA256.replace('9', "8"), 7, "SHA-256 mismatch"),
        (SHA256.to_owned(), 8, "received 7 bytes instead of 8"),
        (SHA256.to_owned(), 3, "received 7 bytes instead of 3"),
        (
            "17".to_owned(),
            7,
            "the response is missing the commit hash, length or SHA-256",
        ),
    ] {
        fixture.publish(&sha256, bytes);
        let error = fixture.download("hf://me/net").unwrap_err();
        assert!(error.contains(reason), "{error}");
        let blobs = fixture.folder.path().join("models--me--net/blobs");
        let remaining = fs::read_dir(blobs).map_or(0, Iterator::count);
        assert_eq!(remaining, 0);
    }
}

#[test]
fn missing_private_and_renamed_repositories_are_distinguished() {
    let fixture = Fixture::new();
    let error = fixture.download("hf://me/typo").unwrap_err();
    assert!(error.contains("does not exist; check the names"), "{error}");
    fixture.respond(
        "HEAD /me/private/resolve/main/model.safetensors",
        "401 Unauthorized\r\ncontent-length: 0",
        "",
    );
    let error = fixture.download("hf://me/private").unwrap_err();
    assert!(
        error.contains("that the token in HF_TOKEN is valid"),
        "{error}"
    );
    fixture.publish(SHA256, 7);
    let to = "/me/net/resolve/main/model.safetensors";
    let head = format!("307 Temporary Redirect\r\nlocation: {to}\r\ncontent-length: 0");
    let old = "/me/old/resolve/main/model.safetensors";
    fixture.respond(&format!("HEAD {old}"), &head, "");
    let path = fixture.download("hf://me/old").unwrap();
    assert_eq!(fs::read(path).unwrap(), b"weights");
}

#[test]
fn download_survives_rate_limit_and_disconnect_and_reports_progress() {
    let fixture = Fixture::new();
    fixture.publish(SHA256, 7);
    let busy = "429 Too Many Requests\r\nretry-after: 0\r\ncontent-length: 0";
    fixture.respond_once("HEAD /me/net/resolve/main/model.safetensors", busy, "");
    let get = format!("GET /me/net/resolve/{COMMIT}/model.safetensors");
    fixture.respond_once(&get, busy, "");
    fixture.respond_once(&get, "200 OK\r\netag: \"x\"\r\ncontent-length: 7", "wei");
    fixture.respond_once(
        &get,
        "206 Partial\r\ncontent-range: bytes 3-6/7\r\ncontent-length: 4",
        "ghts",
    );
    let mut reports = Vec::new();
    let path = fixture
        .hub
        .download(&hub_address("hf://me/net"), &mut |progress| {
            reports.push((progress.bytes, progress.total_bytes));
            ControlFlow::Continue(())
        });
    assert_eq!(fs::read(path.unwrap()).unwrap(), b"weights");
    assert_eq!(reports, [(0, 7), (3, 7), (7, 7)]);
}

#[test]
fn cancelled_download_leaves_nothing() {
    let fixture = Fixture::new();
    fixture.publish(SHA256, 7);
    let outcome =
        fixture.hub.download(
            &hub_address("hf://me/net"),
            &mut |progress| match progress.bytes {
                0 => ControlFlow::Continue(()),
                _ => ControlFlow::Break(()),
            },
        );
    assert!(matches!(outcome, Err(HubError::Cancelled)), "{outcome:?}");
    let blobs = fixture.folder.path().join("models--me--net/blobs");
    assert_eq!(fs::read_dir(blobs).unwrap().count(), 0);
}

#[test]
fn token_is_not_sent_on_a_redirect_to_another_hub() {
    let (mirror, other) = (Fixture::new(), Fixture::new());
    other.publish(SHA256, 7);
    let path = "me/net/resolve/main/model.safetensors";
    let head = format!(
        "308 Moved\r\nlocation: {}{path}\r\ncontent-length: 0",
        other.address
    );
    mirror.respond(&format!("HEAD /{path}"), &head, "");
    assert_eq!(
        fs::read(mirror.download("hf://me/net").unwrap()).unwrap(),
        b"weights"
    );
    let has_token = |fixture: &Fixture| -> Vec<bool> {
        fixture
            .take_requests()
            .iter()
            .map(|request| request.ends_with("with token"))
            .collect()
    };
    assert_eq!(
        (has_token(&mirror), has_token(&other)),
        (vec![true], vec![false; 2])
    );
}

#[test]
fn branch_is_pinned_to_its_commit_also_without_the_hub() {
    let mut fixture = Fixture::new();
    fixture.publish(SHA256, 7);
    let pinned = format!("hf://me/net@{COMMIT}/model.safetensors");
    assert_eq!(fixture.pin("hf://me/net").unwrap(), pinned);
    let path = fixture.download(&pinned).unwrap();
    fixture.take_requests();
    assert_eq!(fixture.pin(&pinned).unwrap(), pinned);
    assert_eq!(
        fixture.take_requests(),
        [""; 0],
        "a commit is pinned already"
    );

    let (head, newer) = (
        "HEAD /me/net/resolve/main/model.safetensors",
        COMMIT.replace('0', "f"),
    );
    fixture.respond_once(head, &format!("200 OK\r\nx-repo-commit: {newer}"), "");
    assert_eq!(
        fixture.pin("hf://me/net").unwrap(),
        pinned.replace(COMMIT, &newer)
    );
    fixture.respond(head, "503 Service Unavailable\r\ncontent-length: 0", "");
    assert_eq!(
        fixture.pin("hf://me/net").unwrap(),
        pinned,
        "the commit whose file is here"
    );
    fixture.hub.is_offline = true;
    assert_eq!(fixture.pin("hf://me/net").unwrap(), pinned);
    assert_eq!(fixture.download("hf://me/net").unwrap(), path);
    assert!(matches!(
        fixture.pin("hf://me/net@v2"),
        Err(HubError::Offline { .. })
    ));
}

#[test]
fn pull_request_is_a_revision() {
    let fixture = Fixture::new();
    fixture.publish(SHA256, 7);
    let head =
        format!("200 OK\r\nx-repo-commit: {COMMIT}\r\netag: \"{SHA256}\"\r\ncontent-length: 7");
    fixture.respond(
        "HEAD /me/net/resolve/refs%2Fpr%2F3/model.safetensors",
        &head,
        "",
    );
    assert_eq!(
        fs::read(fixture.download("hf://me/net@refs/pr/3").unwrap()).unwrap(),
        b"weights"
    );
    let reference = fixture.folder.path().join("models--me--net/refs/refs/pr/3");
    assert_eq!(fs::read_to_string(reference).unwrap(), COMMIT);
}
