//! The sockets that a store on S3 opens.

use std::time::Duration;

use futures::future::join_all;
use leat::store::{S3Options, open};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::{TcpListener, TcpStream};
use tokio::time::{sleep, timeout};

#[tokio::test]
async fn a_burst_of_requests_begins_a_limited_number_of_handshakes() {
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("https://{}", silent.local_addr().unwrap());
    let options = S3Options::at(&endpoint, "key", "secret");
    let store = open(&"s3://bucket".parse().unwrap(), &options).unwrap();
    let requests = join_all((0..100).map(|_| store.get("key")));
    let accept = async {
        let mut sockets = Vec::new();
        for _ in 0..64 {
            sockets.push(silent.accept().await.unwrap());
        }
        let further = timeout(Duration::from_millis(200), silent.accept()).await;
        assert!(further.is_err(), "{further:?}");
        // A handshake that fails leaves its turn to another.
        sockets.pop();
        silent.accept().await.unwrap();
    };
    tokio::select! {
        responses = requests => panic!("{responses:?}"),
        () = accept => {}
    }
}

/// Reads the head of a request. Returns `None` if the client has closed the connection instead.
async fn next_request(socket: &mut BufReader<TcpStream>) -> Option<()> {
    let mut lines = socket.lines();
    while !lines.next_line().await.unwrap()?.is_empty() {}
    Some(())
}

async fn respond_not_found(socket: &mut BufReader<TcpStream>) {
    let response = b"HTTP/1.1 404 Not Found\r\ncontent-length: 0\r\n\r\n";
    socket.write_all(response).await.unwrap();
}

#[tokio::test]
async fn a_connection_that_s3_may_have_closed_is_not_used_again() {
    let server = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let endpoint = format!("http://{}", server.local_addr().unwrap());
    let options = S3Options::at(&endpoint, "key", "secret");
    let store = open(&"s3://bucket".parse().unwrap(), &options).unwrap();
    let serve = async {
        let mut socket = BufReader::new(server.accept().await.unwrap().0);
        next_request(&mut socket).await.unwrap();
        respond_not_found(&mut socket).await;
        socket
    };
    let (response, mut socket) = tokio::join!(store.get("key"), serve);
    assert!(response.unwrap().is_none());

    tokio::time::pause();
    sleep(Duration::from_millis(4_500)).await;
    tokio::time::resume();
    tokio::select! {
        response = store.get("key") => panic!("{response:?}"),
        request = next_request(&mut socket) => assert_eq!(request, None),
    }
}
