//! A TCP relay on loopback that delays every byte in both directions, like a long cable. Unlike
//! netem, it needs no root. It uses threads, because tokio's timers round up to milliseconds.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

use convoy_output::eprint_line;

const CHUNK_BYTES: usize = 128 << 10;
/// Up to 8 MiB are in flight in each direction, so that the delay doesn't limit the bandwidth.
const MAX_CHUNKS_IN_FLIGHT: usize = 64;

/// Starts a relay to `target`, and returns its address. The relay runs until this process exits.
pub(super) fn start_relay(target: SocketAddr, delay: Duration) -> io::Result<SocketAddr> {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?;
    let address = listener.local_addr()?;
    let relay = move |accepted: io::Result<TcpStream>| {
        let (near, far) = (Arc::new(accepted?), Arc::new(TcpStream::connect(target)?));
        forward(Arc::clone(&near), Arc::clone(&far), delay)?;
        forward(far, near, delay)
    };
    thread::Builder::new().spawn(move || {
        if let Err(error) = listener.incoming().try_for_each(relay) {
            eprint_line(format_args!(
                "cannot relay connections to {target}: {error}"
            ));
        }
    })?;
    Ok(address)
}

/// Forwards one direction. One thread reads chunks and timestamps them, while another sleeps until
/// each is due, so that the delays of successive chunks overlap instead of adding up.
fn forward(from: Arc<TcpStream>, to: Arc<TcpStream>, delay: Duration) -> io::Result<()> {
    to.set_nodelay(true)?;
    let (sender, in_flight) = mpsc::sync_channel(MAX_CHUNKS_IN_FLIGHT);
    thread::Builder::new().spawn(move || {
        let mut chunk = vec![0; CHUNK_BYTES];
        while let Ok(length @ 1..) = (&*from).read(&mut chunk) {
            let due = Instant::now() + delay;
            if sender.send((due, chunk[..length].to_vec())).is_err() {
                break;
            }
        }
    })?;
    thread::Builder::new().spawn(move || {
        for (due, chunk) in in_flight {
            thread::sleep(due.saturating_duration_since(Instant::now()));
            (&*to).write_all(&chunk)?;
        }
        to.shutdown(Shutdown::Write)
    })?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn relay_passes_on_bytes_and_their_end_in_both_directions() {
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let relay = start_relay(listener.local_addr().unwrap(), Duration::from_millis(1));
        let near = TcpStream::connect(relay.unwrap()).unwrap();
        let (far, _) = listener.accept().unwrap();
        for (mut from, to) in [(&near, &far), (&far, &near)] {
            from.write_all(b"sums").unwrap();
            from.shutdown(Shutdown::Write).unwrap();
            assert_eq!(io::read_to_string(to).unwrap(), "sums");
        }
    }
}
