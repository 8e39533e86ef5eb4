//! TCP proxies for fault injection. One cuts or stalls a connection after a given number of bytes;
//! another records it and flips a bit.

use std::io::{Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::mpsc;
use std::thread;

use crate::fixture::loopback;

/// What the proxy does when the byte limit is reached.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ProxyFault {
    /// Closes the connection on both sides.
    Cut,
    /// Silently stops forwarding.
    Stall,
    /// Like `Stall`, and also hides a hangup of the listener.
    Silence,
}

/// Forwards connections to a listener.
pub(crate) struct FaultProxy {
    address: SocketAddr,
    faulted: mpsc::Receiver<Vec<TcpStream>>,
}

impl FaultProxy {
    /// Serves one connection per entry of `byte_limits`, in order: forwards that many bytes to
    /// `target`, then applies `fault`. Responses are not counted.
    pub(crate) fn start(target: SocketAddr, byte_limits: &[usize], fault: ProxyFault) -> Self {
        let listener = TcpListener::bind(loopback()).unwrap();
        let address = listener.local_addr().unwrap();
        let (sender, faulted) = mpsc::channel();
        let byte_limits = byte_limits.to_vec();
        thread::spawn(move || {
            for bytes in byte_limits {
                let (from, _) = listener.accept().unwrap();
                let Ok(to) = TcpStream::connect(target) else {
                    return;
                };
                let reverse = (to.try_clone().unwrap(), from.try_clone().unwrap());
                thread::spawn(move || match fault {
                    ProxyFault::Cut | ProxyFault::Stall => {
                        forward(reverse.0, &reverse.1, usize::MAX)
                    }
                    ProxyFault::Silence => drop(std::io::copy(&mut &reverse.0, &mut &reverse.1)),
                });
                forward(from.try_clone().unwrap(), &to, bytes);
                let sockets = vec![from, to];
                if let ProxyFault::Cut = fault {
                    sockets
                        .iter()
                        .for_each(|socket| drop(socket.shutdown(Shutdown::Both)));
                }
                // The receiver keeps the sockets open until the test ends.
                let _ = sender.send(sockets);
            }
        });
        Self { address, faulted }
    }

    pub(crate) fn address(&self) -> SocketAddr {
        self.address
    }

    /// Blocks until the byte limit is reached. Dropping the returned sockets closes the connection.
    pub(crate) fn wait_for_fault(&self) -> Vec<TcpStream> {
        self.faulted.recv().unwrap()
    }
}

fn forward(mut from: TcpStream, mut to: &TcpStream, mut bytes: usize) {
    let mut chunk = [0; 1 << 14];
    while bytes > 0 {
        let max_read = bytes.min(chunk.len());
        match from.read(&mut chunk[..max_read]) {
            Ok(0) | Err(_) => break,
            Ok(received) => {
                if to.write_all(&chunk[..received]).is_err() {
                    break;
                }
                bytes -= received;
            }
        }
    }
    if bytes > 0 {
        let _ = to.shutdown(Shutdown::Write);
    }
}

/// Forwards one connection to `target`, and flips a bit of the dialer's byte at `flip_offset`.
/// Returns its own address, and a thread that yields all bytes of the dialer once it has hung up.
pub(crate) fn start_tap(
    target: SocketAddr,
    flip_offset: Option<usize>,
) -> (SocketAddr, thread::JoinHandle<Vec<u8>>) {
    let listener = TcpListener::bind(loopback()).unwrap();
    let address = listener.local_addr().unwrap();
    let record = move || {
        let (mut from, _) = listener.accept().unwrap();
        let mut to = TcpStream::connect(target).unwrap();
        let reverse = (to.try_clone().unwrap(), from.try_clone().unwrap());
        thread::spawn(move || forward(reverse.0, &reverse.1, usize::MAX));
        let (mut captured, mut chunk) = (Vec::new(), [0; 1 << 14]);
        while let Ok(count @ 1..) = from.read(&mut chunk) {
            let start = captured.len();
            captured.extend_from_slice(&chunk[..count]);
            if let Some(offset) = flip_offset.filter(|at| (start..start + count).contains(at)) {
                chunk[offset - start] ^= 1;
            }
            if to.write_all(&chunk[..count]).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
        captured
    };
    (address, thread::spawn(record))
}
