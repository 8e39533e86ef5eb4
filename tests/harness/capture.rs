//! Records the traffic between the simulated hosts of a test.

use std::fs;
use std::path::Path;

use tempfile::TempDir;

use crate::daemon::Daemon;
use crate::eventually;
use crate::network::Network;

/// Writes every frame that arrives at a port of the switch to a file. 3 is `ETH_P_ALL`.
const CAPTURE_SCRIPT: &str = "
import socket, sys
tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(3))
tap.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 1 << 26)
frames = open(sys.argv[1], 'wb', buffering=0)
print('capturing', flush=True)
while True:
    frame, (_, _, kind, *_) = tap.recvfrom(1 << 17)
    if kind != socket.PACKET_OUTGOING:
        frames.write(frame)
";

/// Begins every connection of a ring, before any TLS.
pub const RING_HELLO: &[u8] = b"CNVYRING";

/// Begins every sum of `i32` on a ring, such as that of gradients.
pub const RING_SUM_HEADER: &[u8] = b"COgm\x02\x01";

/// Records until it is dropped.
pub struct Capture {
    _daemon: Daemon,
    folder: TempDir,
}

impl Capture {
    /// # Panics
    /// If temporary files can't be written.
    #[must_use]
    pub fn start(network: &Network) -> Self {
        let folder = tempfile::tempdir().expect("temporary files can be written");
        let mut command = network.on_switch(Path::new("python3"));
        command
            .args(["-c", CAPTURE_SCRIPT])
            .arg(folder.path().join("frames"));
        let daemon = Daemon::start(command, &folder.path().join("log"));
        eventually("the capture to begin", || {
            daemon.log().contains("capturing")
        });
        Self {
            _daemon: daemon,
            folder,
        }
    }

    /// Whether the frames so far contain `part`.
    #[must_use]
    pub fn contains(&self, part: &[u8]) -> bool {
        let frames = fs::read(self.folder.path().join("frames")).unwrap_or_default();
        frames.windows(part.len()).any(|window| window == part)
    }
}
