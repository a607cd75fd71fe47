//! The server-sent events that end a response (*pure*).

use bytes::Bytes;

use crate::api::v1::error::Error;

/// The end of the read.
pub(crate) fn done() -> Bytes {
    Bytes::from_static(b"data: [DONE]\n\n")
}

/// The end of the connection, but not of the read. The client reconnects.
pub(crate) fn error(error: &Error) -> Bytes {
    [b"event: error\ndata: ", &error.body()[..], b"\n\n"]
        .concat()
        .into()
}
