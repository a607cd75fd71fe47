//! A TCP relay with a fixed address in front of a server that can be replaced, like a load balancer.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use std::thread;

/// Forwards connections to the current server. Runs until the test process ends.
#[derive(Debug)]
pub struct Relay {
    /// `http://127.0.0.1:port`.
    pub url: String,
    backend: Arc<Mutex<String>>,
    open: Arc<Mutex<Vec<Weak<Open>>>>,
}

/// A forwarded connection. Both sockets close when both copying threads have ended.
#[derive(Debug)]
struct Open {
    client: TcpStream,
    server: TcpStream,
    is_dead: AtomicBool,
}

impl Relay {
    /// Starts a relay on a free port of loopback, in front of the server at this `host:port`.
    pub fn before(backend: &str) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("loopback has a free port");
        let url = format!("http://{}", listener.local_addr().expect("bound"));
        let backend = Arc::new(Mutex::new(backend.to_owned()));
        let current = backend.clone();
        let open = Arc::<Mutex<Vec<Weak<Open>>>>::default();
        let noted = open.clone();
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let to = current
                    .lock()
                    .unwrap_or_else(PoisonError::into_inner)
                    .clone();
                // Without a server, the connection closes at once, and the client retries.
                if let Ok(joined) = TcpStream::connect(to).and_then(|server| join(client, server)) {
                    noted
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner)
                        .push(joined);
                }
            }
        });
        Self { url, backend, open }
    }

    /// Closes all open connections.
    pub fn cut(&self) {
        for open in self.take() {
            for socket in [&open.client, &open.server] {
                drop(socket.shutdown(Shutdown::Both));
            }
        }
    }

    /// Discards everything that is sent over the open connections, without closing them.
    pub fn swallow(&self) {
        for open in self.take() {
            open.is_dead.store(true, Ordering::SeqCst);
        }
    }

    fn take(&self) -> Vec<Arc<Open>> {
        let open = std::mem::take(&mut *self.open.lock().unwrap_or_else(PoisonError::into_inner));
        open.iter().filter_map(Weak::upgrade).collect()
    }

    /// Forwards new connections to this server. Open connections stay.
    pub fn turn_to(&self, backend: &str) {
        backend.clone_into(&mut self.backend.lock().unwrap_or_else(PoisonError::into_inner));
    }
}

/// Copies in both directions, and forwards the end of each.
fn join(client: TcpStream, server: TcpStream) -> io::Result<Weak<Open>> {
    for socket in [&client, &server] {
        socket.set_nodelay(true)?;
    }
    let open = Arc::new(Open {
        client,
        server,
        is_dead: AtomicBool::default(),
    });
    let there = open.clone();
    let back = open.clone();
    thread::spawn(move || copy(&there.client, &there.server, &there.is_dead));
    thread::spawn(move || copy(&back.server, &back.client, &back.is_dead));
    Ok(Arc::downgrade(&open))
}

fn copy(mut from: &TcpStream, mut to: &TcpStream, is_dead: &AtomicBool) {
    let mut piece = vec![0; 64 * 1024];
    while let Ok(length @ 1..) = from.read(&mut piece) {
        if !is_dead.load(Ordering::SeqCst) && to.write_all(&piece[..length]).is_err() {
            break;
        }
    }
    if !is_dead.load(Ordering::SeqCst) {
        drop(to.shutdown(Shutdown::Write));
    }
}
