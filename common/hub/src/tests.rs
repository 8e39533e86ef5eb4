//! Against a hub of our own.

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
/// Of "weights".
const SHA256: &str = "9a129038d9a00aed0cf6a7ea059ca50a813449061ab87848cf1a13eafdf33b2c";

/// What it was asked, and what it says.
#[derive(Default)]
struct Script {
    asked: Vec<String>,
    /// Status line and headers, then the body, by method and path.
    answers: BTreeMap<String, (String, &'static str)>,
    once: Vec<(String, (String, &'static str))>,
}

struct Stand {
    hub: Hub,
    script: Arc<Mutex<Script>>,
    folder: TempDir,
    address: String,
}

fn answer(mut stream: TcpStream, script: &Mutex<Script>) {
    let mut lines = BufReader::new(stream.try_clone().unwrap()).lines();
    let request = lines.next().unwrap().unwrap();
    let headers: Vec<String> = lines
        .map(Result::unwrap)
        .take_while(|line| !line.is_empty())
        .collect();
    let asked = request.trim_end_matches(" HTTP/1.1").to_owned();
    let mut script = script.lock().unwrap();
    let answer = match script.once.iter().position(|(what, _)| *what == asked) {
        Some(index) => Some(script.once.remove(index).1),
        None => script.answers.get(&asked).cloned(),
    };
    let token = headers
        .iter()
        .any(|header| header.contains("Bearer secret"));
    script
        .asked
        .push(format!("{asked}{}", if token { " with token" } else { "" }));
    let (head, body) =
        answer.unwrap_or_else(|| ("404 Not Found\r\ncontent-length: 0".to_owned(), ""));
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

fn parsed(address: &str) -> HubAddress {
    match WeightsSource::from(PathBuf::from(address)) {
        WeightsSource::Hub(address) => address,
        WeightsSource::File(path) => panic!("{path:?} is a file"),
    }
}

impl Stand {
    fn new() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = format!("http://{}/", listener.local_addr().unwrap());
        let script = Arc::new(Mutex::new(Script::default()));
        let told = Arc::clone(&script);
        thread::spawn(move || {
            for stream in listener.incoming() {
                answer(stream.unwrap(), &told);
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

    fn say(&self, asked: &str, head: &str, body: &'static str) {
        let answers = &mut self.script.lock().unwrap().answers;
        answers.insert(asked.to_owned(), (head.to_owned(), body));
    }

    /// A repository with one file.
    fn publish(&self, sha256: &str, bytes: usize) {
        let path = "/me/net/resolve/main/model.safetensors";
        let head = format!(
            "302 Found\r\nlocation: http://127.0.0.1:1/elsewhere\r\nx-repo-commit: {COMMIT}\r\nx-linked-etag: \"{sha256}\"\r\n\
             x-linked-size: {bytes}\r\ncontent-length: 0"
        );
        self.say(&format!("HEAD {path}"), &head, "");
        let path = path.replace("main", COMMIT);
        self.say(&format!("HEAD {path}"), &head, "");
        self.say(
            &format!("GET {path}"),
            "200 OK\r\ncontent-length: 7",
            "weights",
        );
    }

    fn download(&self, address: &str) -> Result<PathBuf, String> {
        let path = self
            .hub
            .download(&parsed(address), &mut |_| ControlFlow::Continue(()));
        path.map_err(|error| error.to_string())
    }

    fn pin(&self, address: &str) -> Result<String, HubError> {
        Ok(self.hub.pin(&parsed(address))?.to_string())
    }

    /// An answer that goes before the lasting one.
    fn say_once(&self, asked: &str, head: &str, body: &'static str) {
        let once = &mut self.script.lock().unwrap().once;
        once.push((asked.to_owned(), (head.to_owned(), body)));
    }

    fn asked(&self) -> Vec<String> {
        std::mem::take(&mut self.script.lock().unwrap().asked)
    }
}

#[test]
fn file_is_downloaded_once_and_lies_where_others_find_it() {
    let stand = Stand::new();
    stand.publish(SHA256, 7);
    let path = stand.download("hf://me/net").unwrap();
    assert_eq!(fs::read(&path).unwrap(), b"weights");
    let repository = stand.folder.path().join("models--me--net");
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
    let asked = "/me/net/resolve/main/model.safetensors with token";
    let fetched = asked.replace("main", COMMIT);
    assert_eq!(
        stand.asked(),
        [format!("HEAD {asked}"), format!("GET {fetched}")]
    );

    assert_eq!(stand.download("hf://me/net").unwrap(), path);
    assert_eq!(
        stand.asked(),
        [format!("HEAD {asked}")],
        "only whether it is the newest"
    );
    assert_eq!(
        stand.download(&format!("hf://me/net@{COMMIT}")).unwrap(),
        path
    );
    assert_eq!(stand.asked(), [""; 0], "a commit does not change");
}

#[test]
fn file_that_was_downloaded_does_without_network() {
    let mut stand = Stand::new();
    stand.publish(SHA256, 7);
    let path = stand.download("hf://me/net").unwrap();
    let refusing = Stand::new();
    let silent = "HEAD /me/net/resolve/main/model.safetensors";
    refusing.say(silent, "no answer of HTTP", "");
    stand.hub = hub(&refusing.address, &stand.folder);
    assert_eq!(stand.download("hf://me/net").unwrap(), path);
    assert_eq!(refusing.asked().len(), 1, "nobody waits for retries");
    refusing.say(&silent.replace("net", "other"), "no answer of HTTP", "");
    let error = stand.download("hf://me/other").unwrap_err();
    assert!(
        error.contains("can't be reached") && error.contains("give its path"),
        "{error}"
    );
    stand.hub = hub(&stand.address, &stand.folder);
    let asked = "HEAD /me/net/resolve/main/model.safetensors";
    stand.say(asked, "503 Service Unavailable\r\ncontent-length: 0", "");
    assert_eq!(
        stand.download("hf://me/net").unwrap(),
        path,
        "nor a hub that is busy"
    );
    stand.hub.is_offline = true;
    assert_eq!(stand.download("hf://me/net").unwrap(), path);
    let error = stand.download("hf://me/other").unwrap_err();
    assert!(error.contains("HF_HUB_OFFLINE"), "{error}");
}

#[test]
fn damaged_and_short_files_leave_nothing() {
    let stand = Stand::new();
    for (sha256, bytes, reason) in [
        (SHA256.replace('9', "8"), 7, "its SHA-256 is"),
        (SHA256.to_owned(), 8, "7 bytes came instead of 8"),
        (SHA256.to_owned(), 3, "7 bytes came instead of 3"),
        (
            "17".to_owned(),
            7,
            "the answer lacks commit, length or SHA-256",
        ),
    ] {
        stand.publish(&sha256, bytes);
        let error = stand.download("hf://me/net").unwrap_err();
        assert!(error.contains(reason), "{error}");
        let blobs = stand.folder.path().join("models--me--net/blobs");
        let left = fs::read_dir(blobs).map_or(0, Iterator::count);
        assert_eq!(left, 0);
    }
}

#[test]
fn missing_and_renamed_repositories_are_told_apart() {
    let stand = Stand::new();
    let error = stand.download("hf://me/typo").unwrap_err();
    assert!(error.contains("does not exist: check the names"), "{error}");
    stand.say(
        "HEAD /me/private/resolve/main/model.safetensors",
        "401 Unauthorized\r\ncontent-length: 0",
        "",
    );
    let error = stand.download("hf://me/private").unwrap_err();
    assert!(
        error.contains("that the token in HF_TOKEN is valid"),
        "{error}"
    );
    stand.publish(SHA256, 7);
    let to = "/me/net/resolve/main/model.safetensors";
    let head = format!("307 Temporary Redirect\r\nlocation: {to}\r\ncontent-length: 0");
    let old = "/me/old/resolve/main/model.safetensors";
    stand.say(&format!("HEAD {old}"), &head, "");
    let path = stand.download("hf://me/old").unwrap();
    assert_eq!(fs::read(path).unwrap(), b"weights");
}

#[test]
fn download_outlasts_a_rate_limit_and_a_break_and_reports_its_bytes() {
    let stand = Stand::new();
    stand.publish(SHA256, 7);
    let busy = "429 Too Many Requests\r\nretry-after: 0\r\ncontent-length: 0";
    stand.say_once("HEAD /me/net/resolve/main/model.safetensors", busy, "");
    let get = format!("GET /me/net/resolve/{COMMIT}/model.safetensors");
    stand.say_once(&get, busy, "");
    stand.say_once(&get, "200 OK\r\netag: \"x\"\r\ncontent-length: 7", "wei");
    stand.say_once(
        &get,
        "206 Partial\r\ncontent-range: bytes 3-6/7\r\ncontent-length: 4",
        "ghts",
    );
    let mut reports = Vec::new();
    let path = stand.hub.download(&parsed("hf://me/net"), &mut |progress| {
        reports.push((progress.bytes, progress.total_bytes));
        ControlFlow::Continue(())
    });
    assert_eq!(fs::read(path.unwrap()).unwrap(), b"weights");
    assert_eq!(reports, [(0, 7), (3, 7), (7, 7)]);
}

#[test]
fn cancelled_download_leaves_nothing() {
    let stand = Stand::new();
    stand.publish(SHA256, 7);
    let outcome = stand.hub.download(
        &parsed("hf://me/net"),
        &mut |progress| match progress.bytes {
            0 => ControlFlow::Continue(()),
            _ => ControlFlow::Break(()),
        },
    );
    assert!(matches!(outcome, Err(HubError::Cancelled)), "{outcome:?}");
    let blobs = stand.folder.path().join("models--me--net/blobs");
    assert_eq!(fs::read_dir(blobs).unwrap().count(), 0);
}

#[test]
fn mirror_may_redirect_to_another_hub_which_does_not_get_its_token() {
    let (mirror, other) = (Stand::new(), Stand::new());
    other.publish(SHA256, 7);
    let path = "me/net/resolve/main/model.safetensors";
    let head = format!(
        "308 Moved\r\nlocation: {}{path}\r\ncontent-length: 0",
        other.address
    );
    mirror.say(&format!("HEAD /{path}"), &head, "");
    assert_eq!(
        fs::read(mirror.download("hf://me/net").unwrap()).unwrap(),
        b"weights"
    );
    let has_token = |stand: &Stand| -> Vec<bool> {
        stand
            .asked()
            .iter()
            .map(|asked| asked.ends_with("with token"))
            .collect()
    };
    assert_eq!(
        (has_token(&mirror), has_token(&other)),
        (vec![true], vec![false; 2])
    );
}

#[test]
fn branch_is_pinned_to_its_commit_also_without_the_hub() {
    let mut stand = Stand::new();
    stand.publish(SHA256, 7);
    let pinned = format!("hf://me/net@{COMMIT}/model.safetensors");
    assert_eq!(stand.pin("hf://me/net").unwrap(), pinned);
    let path = stand.download(&pinned).unwrap();
    stand.asked();
    assert_eq!(stand.pin(&pinned).unwrap(), pinned);
    assert_eq!(stand.asked(), [""; 0], "a commit is pinned already");

    let (head, newer) = (
        "HEAD /me/net/resolve/main/model.safetensors",
        COMMIT.replace('0', "f"),
    );
    stand.say_once(head, &format!("200 OK\r\nx-repo-commit: {newer}"), "");
    assert_eq!(
        stand.pin("hf://me/net").unwrap(),
        pinned.replace(COMMIT, &newer)
    );
    stand.say(head, "503 Service Unavailable\r\ncontent-length: 0", "");
    assert_eq!(
        stand.pin("hf://me/net").unwrap(),
        pinned,
        "the commit whose file is here"
    );
    stand.hub.is_offline = true;
    assert_eq!(stand.pin("hf://me/net").unwrap(), pinned);
    assert_eq!(stand.download("hf://me/net").unwrap(), path);
    assert!(matches!(
        stand.pin("hf://me/net@v2"),
        Err(HubError::Offline { .. })
    ));
}

#[test]
fn pull_request_is_a_revision() {
    let stand = Stand::new();
    stand.publish(SHA256, 7);
    let head =
        format!("200 OK\r\nx-repo-commit: {COMMIT}\r\netag: \"{SHA256}\"\r\ncontent-length: 7");
    stand.say(
        "HEAD /me/net/resolve/refs%2Fpr%2F3/model.safetensors",
        &head,
        "",
    );
    assert_eq!(
        fs::read(stand.download("hf://me/net@refs/pr/3").unwrap()).unwrap(),
        b"weights"
    );
    let reference = stand.folder.path().join("models--me--net/refs/refs/pr/3");
    assert_eq!(fs::read_to_string(reference).unwrap(), COMMIT);
}
