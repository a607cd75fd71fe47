//! One request over HTTP/1.1 or HTTP/2, from a client that can leave at any byte.
//!
//! Ordinary client libraries choose themselves how they give up, so this module works on sockets and HTTP/2 streams.

use std::io::Write;
use std::net::Shutdown;
use std::time::Duration;

use bytes::Bytes;
use h2::Reason;
use http::{HeaderMap, HeaderName};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::support::client::WITHIN;

/// A GOAWAY frame with the code NO_ERROR.
const GO_AWAY: [u8; 17] = [0, 0, 8, 7, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
/// Up to this size, a body reaches its socket in whole frames, so that a further frame can be written behind them.
const UNSPLIT_BYTES_MAX: usize = 8_000;

type Result<T> = std::result::Result<T, Box<dyn std::error::Error + Send + Sync>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Http1,
    Http2,
}

/// How a client leaves.
#[derive(Clone, Copy, Debug)]
pub(super) enum Way {
    Close,
    /// It closes only its sending side, and still reads the response.
    HalfClose,
    ResetConnection,
    /// HTTP/2 only.
    ResetStream(Reason),
    /// HTTP/2 only.
    GoAway,
    /// It ends the stream regularly, although `content-length` or a frame of a session announces more. HTTP/2 only.
    EndStream,
}

#[derive(Clone, Copy, Debug)]
pub(super) struct Departure {
    pub(super) way: Way,
    /// How much of the body the client sends; `None` for all of it.
    pub(super) cut: Option<usize>,
    /// How long the client stays after its last byte.
    pub(super) after: Duration,
}

/// A POST.
pub(super) struct Request {
    pub(super) protocol: Protocol,
    pub(super) path: String,
    pub(super) headers: Vec<(&'static str, String)>,
    /// The body, which is sent with a pause between its parts.
    pub(super) parts: Vec<Bytes>,
    pub(super) pause: Duration,
    pub(super) departure: Option<Departure>,
}

/// What a client knows after its request.
#[derive(Debug, Default)]
pub(super) struct Seen {
    /// The number of parts that the server may have received completely.
    pub(super) sent_parts: usize,
    pub(super) status: Option<u16>,
    pub(super) headers: HeaderMap,
    /// As much of the response body as has arrived.
    pub(super) body: Vec<u8>,
}

impl Request {
    pub(super) async fn send(&self, address: &str) -> Seen {
        let mut seen = Seen::default();
        let exchange = async {
            let socket = TcpStream::connect(address).await?;
            socket.set_nodelay(true)?;
            match self.protocol {
                Protocol::Http1 => self.over_1(socket, &mut seen).await,
                Protocol::Http2 => self.over_2(socket, &mut seen).await,
            }
        };
        let ended = timeout(WITHIN * 3, exchange).await;
        // A broken connection is an ordinary outcome, which `seen` describes.
        let _ = ended.unwrap_or_else(|_| panic!("a request for {} hangs", self.path));
        seen
    }

    fn cut(&self) -> Option<usize> {
        self.departure.and_then(|departure| departure.cut)
    }

    async fn over_1(&self, mut socket: TcpStream, seen: &mut Seen) -> Result<()> {
        let body = self.parts.concat();
        let mut bytes = Vec::new();
        write!(
            bytes,
            "POST {} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n",
            self.path
        )?;
        for (name, value) in &self.headers {
            write!(bytes, "{name}: {value}\r\n")?;
        }
        let sent = &body[..self.cut().unwrap_or(body.len())];
        if self
            .headers
            .iter()
            .any(|(name, _)| *name == "content-length")
        {
            bytes.extend(b"\r\n");
            bytes.extend(sent);
        } else {
            bytes.extend(b"transfer-encoding: chunked\r\n\r\n");
            for chunk in sent.chunks(10_000) {
                write!(bytes, "{:x}\r\n", chunk.len())?;
                bytes.extend(chunk);
                bytes.extend(b"\r\n");
            }
            if self.cut().is_none() {
                bytes.extend(b"0\r\n\r\n");
            }
        }
        if self.cut().is_none() {
            seen.sent_parts = self.parts.len();
        }
        socket.write_all(&bytes).await?;
        if let Some(departure) = self.departure {
            sleep(departure.after).await;
            match departure.way {
                Way::HalfClose => socket.shutdown().await?,
                Way::ResetConnection => return Ok(socket.set_zero_linger()?),
                _ => return Ok(()),
            }
        }
        let mut response = String::new();
        socket.read_to_string(&mut response).await?;
        let (head, body) = response.split_once("\r\n\r\n").ok_or("no response")?;
        seen.status = Some(head[9..12].parse()?);
        for (name, value) in head.lines().filter_map(|line| line.split_once(": ")) {
            seen.headers
                .append(name.parse::<HeaderName>()?, value.parse()?);
        }
        seen.body = body.into();
        Ok(())
    }

    async fn over_2(&self, socket: TcpStream, seen: &mut Seen) -> Result<()> {
        let raw_socket = socket2::SockRef::from(&socket).try_clone()?;
        let (client, connection) = h2::client::handshake(socket).await?;
        let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
        let mut head = http::Request::post(format!("http://localhost{}", self.path));
        for (name, value) in &self.headers {
            head = head.header(*name, value);
        }
        let mut client = client.ready().await?;
        let (response, mut stream) = client.send_request(head.body(())?, false)?;
        let receive = async {
            let (head, mut body) = response.await?.into_parts();
            seen.status = Some(head.status.as_u16());
            seen.headers = head.headers;
            while let Some(data) = body.data().await {
                seen.body.extend(data?);
            }
            Ok(())
        };
        let send = async {
            // This fails if the server has responded early.
            let sent = self.send_parts(&mut stream, &mut seen.sent_parts).await;
            match (sent, self.departure) {
                (Ok(bytes), Some(departure)) => {
                    departure.leave(&mut stream, &raw_socket, bytes).await
                }
                _ => std::future::pending().await,
            }
        };
        let ended = tokio::select! {
            received = receive => received,
            left = send => left,
        };
        if let Some(Departure {
            way: Way::ResetStream(_),
            ..
        }) = self.departure
        {
            // The server should see the reset before the end of the connection.
            sleep(Duration::from_millis(50)).await;
        }
        ended
    }

    /// Sends the body up to its cut, and returns the number of bytes.
    async fn send_parts(
        &self,
        stream: &mut h2::SendStream<Bytes>,
        sent_parts: &mut usize,
    ) -> Result<usize> {
        let mut sent_bytes = 0;
        for part in &self.parts {
            if sent_bytes > 0 {
                sleep(self.pause).await;
            }
            if let Some(cut) = self.cut()
                && cut < sent_bytes + part.len()
            {
                stream.send_data(part.slice(..cut - sent_bytes), false)?;
                return Ok(cut);
            }
            stream.send_data(part.clone(), false)?;
            sent_bytes += part.len();
            *sent_parts += 1;
        }
        stream.send_data(Bytes::new(), true)?;
        Ok(sent_bytes)
    }
}

impl Departure {
    /// Leaves an HTTP/2 request. The caller then closes the connection.
    async fn leave(
        self,
        stream: &mut h2::SendStream<Bytes>,
        socket: &socket2::Socket,
        sent_bytes: usize,
    ) -> Result<()> {
        sleep(self.after).await;
        match self.way {
            Way::HalfClose => socket.shutdown(Shutdown::Write)?,
            Way::ResetStream(reason) => stream.send_reset(reason),
            Way::EndStream => stream.send_data(Bytes::new(), true)?,
            Way::GoAway if sent_bytes <= UNSPLIT_BYTES_MAX => {
                socket.send(&GO_AWAY)?;
            }
            Way::ResetConnection => return Ok(socket.set_linger(Some(Duration::ZERO))?),
            Way::Close | Way::GoAway => return Ok(()),
        }
        sleep(Duration::from_millis(50)).await;
        Ok(())
    }
}
