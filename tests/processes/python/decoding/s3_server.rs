//! A real S3 server on loopback: SeaweedFS, with the bucket `data`.

use std::net::{Ipv4Addr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;
use std::{env, fs};

use convoy_stores::{Environment, Remote, UploadOptions};
use harness::{Daemon, TestFolder, eventually, report_skipped, signal};
use serde_json::json;

const ACCESS_KEY: &str = "test-access-key";
const SECRET_KEY: &str = "test-secret-key";
/// Each part of the server listens on one port for HTTP and on another for gRPC.
const PARTS: [&str; 4] = ["master", "volume", "filer", "s3"];

/// Killed on drop.
pub(super) struct S3Server {
    // Drop order matters: the server must exit before its folder is removed.
    daemon: Daemon,
    _folder: TestFolder,
    s3_port: u16,
}

impl S3Server {
    /// Returns `None` and reports a skip if SeaweedFS is unavailable.
    pub(super) fn start() -> Option<Self> {
        let Some(program) = env::var_os("CONVOY_WEED") else {
            report_skipped("needs the SeaweedFS of `cargo xtask test --long process-tests`");
            return None;
        };
        let folder = TestFolder::new();
        let credentials = json!([{"accessKey": ACCESS_KEY, "secretKey": SECRET_KEY}]);
        let user = json!({"name": "test", "credentials": credentials, "actions": ["Admin"]});
        let users = json!({"identities": [user]}).to_string();
        fs::write(folder.path().join("users.json"), users).unwrap();

        let mut server = Command::new(program);
        server.current_dir(folder.path());
        server.args(["server", "-dir=.", "-ip=127.0.0.1", "-ip.bind=127.0.0.1"]);
        server.args(["-master.telemetry=false", "-master.volumeSizeLimitMB=64"]);
        server.args(["-volume.max=16", "-volume.minFreeSpace=0"]);
        server.args(["-s3", "-s3.config=users.json", "-s3.port.iceberg=0"]);
        server.args(["-filer.localSocket=filer.sock", "-s3.localSocket=s3.sock"]);
        let ports = free_ports();
        for (part, [http, grpc]) in PARTS.iter().zip(ports) {
            server.arg(format!("-{part}.port={http}"));
            server.arg(format!("-{part}.port.grpc={grpc}"));
        }
        let [.., [s3_port, _]] = ports;
        let mut daemon = Daemon::start(server, &folder.path().join("weed.log"));
        eventually("the S3 server listens", || {
            assert!(!daemon.has_ended(), "{}", daemon.last_lines());
            TcpStream::connect((Ipv4Addr::LOCALHOST, s3_port)).is_ok()
        });
        Some(Self {
            daemon,
            _folder: folder,
            s3_port,
        })
    }

    /// Copies the files of `folder` into the bucket, and returns their total size.
    pub(super) fn upload(&self, folder: &Path) -> u64 {
        let environment = Environment::from_process().overridden_by(self.variables());
        let bucket = Remote::open_with("s3://data", &environment).unwrap();
        let writer = bucket.writer().unwrap();
        let mut total_bytes = 0;
        for entry in fs::read_dir(folder).unwrap().map(Result::unwrap) {
            let name = entry.file_name().into_string().unwrap();
            let content = fs::read(entry.path()).unwrap();
            let (bytes, options) = (content.len() as u64, UploadOptions::default());
            // The server listens before it has storage.
            eventually("the file is uploaded", || {
                let created = writer.create(&name, &mut content.as_slice(), bytes, &options);
                created.inspect_err(|error| println!("{error}")).is_ok()
            });
            total_bytes += bytes;
        }
        total_bytes
    }

    /// The environment variables that lead to this server.
    pub(super) fn variables(&self) -> [(String, String); 5] {
        let endpoint = format!("http://127.0.0.1:{}", self.s3_port);
        let variables = [
            ("AWS_ENDPOINT_URL", endpoint.as_str()),
            ("AWS_ACCESS_KEY_ID", ACCESS_KEY),
            ("AWS_SECRET_ACCESS_KEY", SECRET_KEY),
            ("AWS_REGION", "us-east-1"),
            ("AWS_EC2_METADATA_DISABLED", "true"),
        ];
        variables.map(|(name, value)| (name.to_owned(), value.to_owned()))
    }

    /// Starts an outage, in which the server answers nothing.
    pub(super) fn freeze(&self) {
        signal(self.daemon.pid(), "STOP");
    }

    /// Ends the outage.
    pub(super) fn thaw(&self) {
        signal(self.daemon.pid(), "CONT");
    }
}

/// Two ports for each of [`PARTS`]. All are bound at the same time, so they differ.
fn free_ports() -> [[u16; 2]; PARTS.len()] {
    let bind = || TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
    let listeners = PARTS.map(|_| [bind(), bind()]);
    listeners.map(|pair| pair.map(|listener| listener.local_addr().unwrap().port()))
}
