//! The sockets that a store on S3 opens.

use std::time::Duration;

use futures::future::join_all;
use leat::store::{S3Options, open};
use tokio::{net::TcpListener, time::timeout};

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
