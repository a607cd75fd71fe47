//! Ends a forwarded append session safely when this server shuts down.
//!
//! The error `server_draining` promises that no unacknowledged input was stored, so clients send those inputs again. But the
//! other server may commit any input that it has received completely. So this server counts the frames in both directions.
//! At a shutdown it passes nothing more on, and sends the error only when each complete input has its acknowledgement. If that
//! takes longer than the drain timeout, the connection closes, which tells the client that the outcome is unknown.

use std::sync::Arc;

use axum::body::{Body, BodyDataStream};
use bytes::Bytes;
use futures::{StreamExt, stream};
use parking_lot::Mutex;
use tokio::sync::watch;

use crate::api::http::error::HttpError;
use crate::api::http::forward::SessionProtocol;
use crate::api::s2::wire::frame::{self, FrameCounter};
use crate::api::state::drained;

#[derive(Clone)]
pub(super) struct ForwardedSession {
    draining: watch::Receiver<bool>,
    /// The inputs that were passed on. The lock orders each piece before or after the start of the shutdown.
    inputs: Arc<Mutex<FrameCounter>>,
}

impl ForwardedSession {
    pub(super) fn new(draining: watch::Receiver<bool>) -> Self {
        Self {
            draining,
            inputs: Arc::default(),
        }
    }

    /// Counts a piece of the request, unless this server shuts down. Returns whether the piece may be passed on.
    fn admit(&self, piece: &[u8]) -> bool {
        let mut inputs = self.inputs.lock();
        if *self.draining.borrow() {
            return false;
        }
        inputs.push(piece);
        true
    }

    /// Whether these frames of the response acknowledge all complete inputs.
    fn is_acknowledged_by(&self, acks: &FrameCounter) -> bool {
        acks.complete() == self.inputs.lock().complete()
    }
}

impl SessionProtocol for ForwardedSession {
    fn request(&self, body: Body) -> Body {
        let session = self.clone();
        Body::from_stream(body.into_data_stream().then(move |piece| {
            let is_refused = piece.as_ref().is_ok_and(|piece| !session.admit(piece));
            async move {
                if is_refused {
                    // The request stays open. If it ended within a frame, the other server would blame the client.
                    std::future::pending::<()>().await;
                }
                piece
            }
        }))
    }

    fn response(&self, body: Body) -> Body {
        let response = SessionResponse {
            session: self.clone(),
            body: body.into_data_stream(),
            acks: FrameCounter::default(),
        };
        Body::from_stream(stream::unfold(response, |mut response| async move {
            let piece = response.next().await?;
            Some((piece, response))
        }))
    }
}

struct SessionResponse {
    session: ForwardedSession,
    body: BodyDataStream,
    /// The frames that were passed back to the client.
    acks: FrameCounter,
}

impl SessionResponse {
    async fn next(&mut self) -> Option<Result<Bytes, axum::Error>> {
        let Self {
            session,
            body,
            acks,
        } = self;
        if acks.has_ended() {
            return None;
        }
        let may_end = async {
            drained(&mut session.draining).await;
            acks.is_between_frames() && session.is_acknowledged_by(acks)
        };
        let piece = tokio::select! {
            biased;
            piece = body.next() => piece?,
            true = may_end => Ok(frame::encode_terminal(&HttpError::draining().into())),
        };
        Some(piece.inspect(|piece| acks.push(piece)))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::sync::mpsc;

    use super::*;

    /// One direction of a session.
    struct Pipe {
        sender: mpsc::UnboundedSender<Bytes>,
        passed: BodyDataStream,
    }

    impl Pipe {
        fn through(wrap: impl FnOnce(Body) -> Body) -> Self {
            let (sender, mut receiver) = mpsc::unbounded_channel();
            let pieces = stream::poll_fn(move |context| receiver.poll_recv(context));
            let body = Body::from_stream(pieces.map(Ok::<Bytes, !>));
            let passed = wrap(body).into_data_stream();
            Self { sender, passed }
        }

        /// Sends the bytes one by one, and returns all that comes out until an hour of silence.
        async fn pass(&mut self, bytes: &[u8]) -> Vec<u8> {
            for byte in bytes {
                self.sender.send(vec![*byte].into()).unwrap();
            }
            let mut passed = Vec::new();
            let hour = Duration::from_hours(1);
            while let Ok(Some(piece)) = tokio::time::timeout(hour, self.passed.next()).await {
                passed.extend(piece.unwrap());
            }
            passed
        }
    }

    fn open() -> (watch::Sender<bool>, Pipe, Pipe) {
        let (shutdown, draining) = watch::channel(false);
        let session = ForwardedSession::new(draining);
        let request = Pipe::through(|body| session.request(body));
        let response = Pipe::through(|body| session.response(body));
        (shutdown, request, response)
    }

    #[tokio::test(start_paused = true)]
    async fn a_shutdown_waits_for_the_acknowledgements_of_exactly_the_complete_inputs() {
        let input = frame::encode(b"input", None);
        let ack = frame::encode(b"ack", None);
        let draining = frame::encode_terminal(&HttpError::draining().into());
        for cut in 0..input.len() {
            let (shutdown, mut request, mut response) = open();
            let sent = [&input[..], &input[..], &input[..cut]].concat();
            assert_eq!(request.pass(&sent).await, sent);
            shutdown.send_replace(true);
            assert_eq!(request.pass(&input[cut..]).await, b"");
            assert_eq!(response.pass(&ack).await, ack);
            assert_eq!(response.pass(&ack[..5]).await, ack[..5]);
            let end = [&ack[5..], &draining[..]].concat();
            assert_eq!(response.pass(&ack[5..]).await, end);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_error_of_the_other_server_is_the_last_frame() {
        let (shutdown, mut request, mut response) = open();
        request.pass(&frame::encode(b"input", None)).await;
        shutdown.send_replace(true);
        let unknown = frame::encode_terminal(&HttpError::internal().into());
        assert_eq!(response.pass(&unknown).await, unknown);
    }
}
