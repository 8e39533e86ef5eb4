//! Tests of finding the user of a connection, on real sockets.

use std::net::{IpAddr, Shutdown};
use std::os::unix::fs::fchown;

use convoy_skip::{report_forbidden, report_unsupported};
use tokio::net::TcpListener;

use super::*;

const OTHER_UID: u32 = 54_321;

struct Connection {
    client: std::net::TcpStream,
    accepted: TcpStream,
}

impl Connection {
    async fn open(listen: &str, connect: &str) -> io::Result<Self> {
        let listener = TcpListener::bind((listen.parse::<IpAddr>().unwrap(), 0)).await?;
        let port = listener.local_addr()?.port();
        let client = std::net::TcpStream::connect((connect.parse::<IpAddr>().unwrap(), port))?;
        let accepted = listener.accept().await?.0;
        Ok(Self { client, accepted })
    }

    async fn loopback() -> Self {
        Self::open("127.0.0.1", "127.0.0.1").await.unwrap()
    }

    fn client_addresses(&self) -> SocketAddresses {
        let local = self.client.local_addr().unwrap();
        SocketAddresses::new(local, self.client.peer_addr().unwrap())
    }
}

#[tokio::test]
async fn owner_is_admitted_with_every_form_of_address() {
    let mapped = "::ffff:127.0.0.1";
    for (listen, connect) in [
        ("127.0.0.1", "127.0.0.1"),
        ("127.0.0.2", "127.0.0.2"),
        ("::1", "::1"),
        ("127.0.0.1", mapped),
        (mapped, "127.0.0.1"),
    ] {
        let Ok(connection) = Connection::open(listen, connect).await else {
            return report_unsupported("needs IPv6 on loopback");
        };
        assert_eq!(check_owner(&connection.accepted).await, Ok(()), "{connect}");
        let addresses = connection.client_addresses();
        let listed = sockets::search_proc(addresses).unwrap();
        assert_eq!(listed.owner().unwrap(), geteuid().as_raw(), "{connect}");
    }
}

#[tokio::test]
async fn other_user_is_refused_and_named() {
    let connection = Connection::loopback().await;
    if fchown(&connection.client, Some(OTHER_UID), None).is_err() {
        return report_forbidden("only root can give a socket to another user");
    }
    let expected = NotOwner::OtherUser {
        owner: geteuid().as_raw(),
        peer: OTHER_UID,
    };
    assert_eq!(check_owner(&connection.accepted).await, Err(expected));
    let listed = sockets::search_proc(connection.client_addresses());
    assert_eq!(listed.unwrap().owner().unwrap(), OTHER_UID);
}

#[tokio::test]
async fn netlink_finds_sockets_of_both_families() {
    for address in ["127.0.0.1", "::1"] {
        let Ok(connection) = Connection::open(address, address).await else {
            return report_unsupported("needs IPv6 on loopback");
        };
        let Ok(found) = sockets::query_netlink(connection.client_addresses()) else {
            return report_unsupported("needs a kernel with tcp_diag");
        };
        assert_eq!(found.owner().unwrap(), geteuid().as_raw());
    }
}

#[tokio::test]
async fn client_may_stop_sending_but_a_closed_socket_has_no_owner() {
    let Connection { client, accepted } = Connection::loopback().await;
    client.shutdown(Shutdown::Write).unwrap();
    assert_eq!(check_owner(&accepted).await, Ok(()));
    drop(client);
    let result = check_owner(&accepted).await;
    assert!(matches!(result, Err(NotOwner::Unknown(_))), "{result:?}");
}

#[tokio::test]
async fn listener_is_not_taken_for_a_connection() {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    assert!(socket_uid(SocketAddresses::new(address, address)).is_err());
}

#[test]
fn only_the_full_range_maps_all_users() {
    assert!(maps_all_users("         0          0 4294967295\n"));
    assert!(!maps_all_users("0 1000 1\n1 100000 65536\n"));
    assert!(!maps_all_users(""));
}
