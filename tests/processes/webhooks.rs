//! Tests webhooks with three coordinators, a node, real jobs and receivers on loopback.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::process::{Command, Output};
use std::sync::{Arc, Mutex};
use std::thread;

use base64::Engine;
use base64::engine::general_purpose::STANDARD as BASE64;
use harness::coordinators::Coordinators;
use harness::{Daemon, SIDE, TestBench, binary, convoy, eventually};
use ring::hmac;
use serde_json::Value;

use crate::ENDLESS_EPOCHS;
use crate::inputs::write_images;

const KEY: [u8; 32] = [7; 32];
/// The secret part of every address.
const TOKEN: &str = "T0KEN";

#[derive(Default)]
struct Received {
    status: u16,
    /// The status of each response, with the request's body.
    requests: Vec<(u16, Value)>,
}

/// An HTTP server that records the requests whose signature is valid.
#[derive(Clone)]
struct Receiver {
    url: String,
    received: Arc<Mutex<Received>>,
}

impl Receiver {
    fn start(status: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let receiver = Self {
            url: format!("http://{}/{TOKEN}", listener.local_addr().unwrap()),
            received: Arc::default(),
        };
        receiver.answer_with(status);
        let server = receiver.clone();
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                // The sender may have been killed.
                let _ = server.serve(&stream);
            }
        });
        receiver
    }

    fn serve(&self, mut stream: &TcpStream) -> Option<()> {
        let mut reader = BufReader::new(stream);
        let lines = (&mut reader).lines().map_while(io::Result::ok);
        let headers: BTreeMap<String, String> = lines
            .take_while(|line| !line.is_empty())
            .filter_map(|line| line.split_once(": ").map(|(a, b)| (a.into(), b.into())))
            .collect();
        let mut body = vec![0; headers.get("content-length")?.parse().ok()?];
        reader.read_exact(&mut body).ok()?;
        let prefix = format!(
            "{}.{}.",
            headers["webhook-id"], headers["webhook-timestamp"]
        );
        let tag = BASE64.decode(headers["webhook-signature"].strip_prefix("v1,").unwrap());
        let key = hmac::Key::new(hmac::HMAC_SHA256, &KEY);
        hmac::verify(&key, &[prefix.as_bytes(), &body].concat(), &tag.unwrap()).unwrap();
        let body: Value = serde_json::from_slice(&body).unwrap();
        assert_eq!(body["id"], *headers["webhook-id"]);
        let mut received = self.received.lock().unwrap();
        let (status, url) = (received.status, &self.url);
        received.requests.push((status, body));
        let headers = format!("Location: {url}\r\nContent-Length: {}", url.len());
        write!(stream, "HTTP/1.1 {status} X\r\n{headers}\r\n\r\n{url}").ok()
    }

    fn answer_with(&self, status: u16) {
        self.received.lock().unwrap().status = status;
    }

    /// The bodies that got this status, without consecutive repetitions.
    fn bodies(&self, status: u16) -> Vec<Value> {
        let mut requests = self.received.lock().unwrap().requests.clone();
        requests.retain(|request| request.0 == status);
        requests.dedup();
        requests.into_iter().map(|(_, body)| body).collect()
    }

    fn wait_for(&self, kind: &str) {
        eventually(kind, || {
            self.bodies(200).iter().any(|body| body["type"] == kind)
        });
    }
}

/// The `[[webhooks]]` table of a receiver, whose files are written into the bench's folder.
fn table(bench: &TestBench, name: &str, receiver: &Receiver, more: &str) -> String {
    let [url, secret] = [name, "secret"].map(|file| bench.folder.path().join(file));
    fs::write(&url, &receiver.url).unwrap();
    fs::write(&secret, format!("whsec_{}\n", BASE64.encode(KEY))).unwrap();
    format!("[[webhooks]]\nname = {name:?}\nurl_file = {url:?}\nsecret_file = {secret:?}\n{more}\n")
}

fn run(coordinators: &Coordinators, line: &str) -> Output {
    let mut command = convoy();
    command.env("CONVOY_COORDINATORS", coordinators.endpoints());
    command.args(line.split(' ')).output().unwrap()
}

fn submit(bench: &TestBench, coordinators: &Coordinators, epochs: u32, old: &str, new: &str) {
    let folder = bench.folder.path().display();
    let data = format!("\"{folder}/data/");
    let spec = bench.spec(epochs, |spec| {
        spec.replace(old, new).replace("\"data/", &data)
    });
    let output = run(
        coordinators,
        &format!("submit {} --workers 1", spec.display()),
    );
    assert!(output.status.success(), "{output:?}");
}

fn start_agent(coordinators: &Coordinators) -> Daemon {
    let mut agent = Command::new(binary("convoy-agent"));
    agent
        .args(["--coordinator", &coordinators.endpoints()])
        .args(["--node-id", "a", "--slots", "1", "--untried", "--work-dir"])
        .arg(coordinators.folder().join("a"))
        // A shared cache could hold copies of the images, which workers would read instead.
        .env_remove("CONVOY_CACHE");
    Daemon::start(agent, &coordinators.folder().join("a.log"))
}

fn kill_and_restart_leader(coordinators: &mut Coordinators) {
    let status = run(coordinators, "cluster status -o json").stdout;
    let status: Value = serde_json::from_slice(&status).unwrap();
    let leader = status["leader"].as_u64().unwrap();
    coordinators.kill(&[leader]);
    coordinators.restart(leader);
}

fn kinds(bodies: &[Value]) -> Vec<&str> {
    Vec::from_iter(bodies.iter().map(|body| body["type"].as_str().unwrap()))
}

#[test]
fn receiver_that_fails_at_first_gets_every_event_although_coordinators_are_killed() {
    let bench = TestBench::new();
    let [healthy, failing, moved, late] = [200, 503, 307, 200].map(Receiver::start);
    let tables = [
        table(&bench, "healthy", &healthy, ""),
        table(&bench, "failing", &failing, ""),
        table(&bench, "moved", &moved, "events = ['node-lost']"),
        "[timings]\nlong_wait_ms = 1000\n".to_owned(),
    ];
    let mut coordinators = Coordinators::start_with_tables(&tables.concat());

    // Both jobs wait for a node. The first diverges and fails; the second finishes.
    submit(&bench, &coordinators, 3, "0.05", "1000");
    submit(&bench, &coordinators, 1, "", "");
    eventually("both waits are sent", || healthy.bodies(200).len() == 2);
    eventually("an attempt fails", || !failing.bodies(503).is_empty());
    kill_and_restart_leader(&mut coordinators);
    let agent = start_agent(&coordinators);
    healthy.wait_for("job-finished");
    drop(agent);
    healthy.wait_for("node-lost");

    // All restart, with one more webhook. Its files must not be written while a coordinator starts.
    let late_table = table(&bench, "late", &late, "");
    coordinators.kill(&coordinators.ids());
    failing.answer_with(200);
    for id in coordinators.ids() {
        let config = fs::read_to_string(coordinators.config_path(id)).unwrap();
        fs::write(coordinators.config_path(id), config + &late_table).unwrap();
        coordinators.restart(id);
    }
    failing.wait_for("node-lost");
    let bodies = failing.bodies(200);
    let expected =
        "job-waits-long job-waits-long step-not-finite job-failed job-finished node-lost";
    assert_eq!(kinds(&bodies).join(" "), expected);
    assert_eq!(healthy.bodies(200), bodies);
    assert_eq!(failing.bodies(503), bodies[..1], "retries are identical");
    let wait = bodies[0]["data"]["text"].as_str().unwrap();
    assert!(
        wait.contains("tiny-1 has been waiting") && wait.contains("slot"),
        "{wait}"
    );

    let test = run(&coordinators, "cluster test-webhooks");
    let results = "healthy: delivered\nfailing: delivered\n\
                   moved: failed: the server returned HTTP status 307\nlate: delivered\n";
    assert_eq!(String::from_utf8_lossy(&test.stdout), results, "{test:?}");
    assert_eq!(test.status.code(), Some(1));
    assert_eq!(kinds(&late.bodies(200)), ["test"], "no history is replayed");
    for id in coordinators.ids() {
        assert!(!coordinators.log(id).contains(TOKEN));
    }
}

/// Submits an endless job for one worker, which reads each image in `photos` again in every epoch.
fn submit_uncached_images(bench: &TestBench, coordinators: &Coordinators) {
    let folder = bench.folder.path();
    write_images(folder);
    write_images(&folder.join("test"));
    let [train, test, spec] = ["photos", "test/photos", "tiny.toml"].map(|name| folder.join(name));
    let text = format!(
        "name = 'tiny'\nmodel.name = 'small_cnn'\nelastic.step_timeout_s = 10\n\
         checkpoints.folder = 'checkpoints'\n\
         [data]\nformat = 'images'\ntrain = {train:?}\ntest = {test:?}\nimage_size = {SIDE}\n\
         mean = [0.5]\nstd = [0.25]\n\
         [training]\nepochs = {ENDLESS_EPOCHS}\nglobal_batch = 12\ndata_shards = 2\n\
         image_cache_mb = 0\n[optimizer]\nname = 'sgd'\nlearning_rate = 0.05\n"
    );
    fs::write(&spec, text).unwrap();
    let line = format!("submit {} --workers 1", spec.display());
    let output = run(coordinators, &line);
    assert!(output.status.success(), "{output:?}");
}

/// Makes the next read of `file` block, as on a file server that hangs, and waits for that read. It
/// blocks until the result is dropped. Later reads get the file again.
fn block_next_read(file: &Path) -> File {
    let [original, fifo, link] = ["original", "fifo", "link"].map(|end| file.with_extension(end));
    let created = Command::new("mkfifo").arg(&fifo).status().unwrap();
    assert!(created.success());
    fs::hard_link(file, &original).unwrap();
    fs::hard_link(&fifo, &link).unwrap();
    fs::rename(link, file).unwrap();
    // Opening a FIFO for writing returns once it has a reader.
    let writer = thread::spawn(move || File::options().write(true).open(fifo).unwrap());
    eventually("the file is read", || writer.is_finished());
    fs::rename(original, file).unwrap();
    writer.join().unwrap()
}

#[test]
#[ignore = "over ten seconds"]
fn long_only_worker_that_hangs_is_reported_everywhere_and_replaced() {
    const ACTIVITY: &str = "waiting for a batch";
    let bench = TestBench::new();
    let receiver = Receiver::start(200);
    let coordinators = Coordinators::start_with_tables(&table(&bench, "chat", &receiver, ""));
    let _agent = start_agent(&coordinators);
    submit_uncached_images(&bench, &coordinators);
    let text = |line: &str| String::from_utf8(run(&coordinators, line).stdout).unwrap();
    let describe = || serde_json::from_str::<Value>(&text("describe tiny-1 -o json")).unwrap();
    let step = |job: &Value| job["progress"]["step"].as_u64().unwrap_or(0);
    eventually("it trains", || step(&describe()) > 0);

    let blocked_read = block_next_read(&bench.folder.path().join("photos/1/1.png"));
    eventually("the stack shows where the worker hangs", || {
        let stacks = text("stack tiny-1");
        stacks.starts_with("worker 0: in step ") && stacks.contains(ACTIVITY)
    });
    let mut stalled = Value::Null;
    eventually("the status shows the stall", || {
        stalled = describe();
        stalled["stall"].is_object()
    });
    assert!(stalled["stall"].to_string().contains(ACTIVITY), "{stalled}");
    assert_eq!(stalled["capacity"]["speed"], 0.0, "{stalled}");
    assert_eq!(stalled["progress"]["images_per_second"], 0.0, "{stalled}");
    receiver.wait_for("job-stalled");

    eventually("the worker is evicted", || {
        text("events").contains("it made no progress after step")
    });
    // The evicted worker can now exit at once, instead of being killed after a grace period.
    drop(blocked_read);
    eventually("another worker continues", || {
        let job = describe();
        job["workers"][0]["pid"] != stalled["workers"][0]["pid"] && step(&job) > step(&stalled)
    });
}
