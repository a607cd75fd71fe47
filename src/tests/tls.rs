//! What the HTTP clients offer in a TLS handshake.

use std::time::Duration;

use tokio::net::TcpListener;
use tokio_rustls::LazyConfigAcceptor;

use crate::client::{Address, Connection, Redirects, Request};

/// The versions of HTTP that a client offers when it calls the given URL. Its handshake then fails.
pub(crate) async fn offered_protocols(call: impl AsyncFnOnce(String)) -> Vec<String> {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("https://{}", listener.local_addr().unwrap());
    let accept = async {
        let (socket, _) = listener.accept().await.unwrap();
        let acceptor = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket);
        let handshake = acceptor.await.unwrap();
        let hello = handshake.client_hello();
        let names = hello.alpn().into_iter().flatten();
        names
            .map(|name| String::from_utf8_lossy(name).into_owned())
            .collect::<Vec<_>>()
    };
    tokio::join!(accept, call(url)).0
}

#[tokio::test]
async fn requests_of_a_connected_stream_share_no_connection() {
    let protocols = offered_protocols(async |url| {
        let address = Address::parse(&url).unwrap();
        let connection = Connection::new(address, None, Redirects::Safe).unwrap();
        let request = Request::new("basins".to_owned(), None);
        let sent = connection.send::<()>(&request, Duration::ZERO, |_, _| false);
        assert!(sent.await.is_err());
    });
    assert_eq!(protocols.await, ["http/1.1"]);
}
