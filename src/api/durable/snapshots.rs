//! Handlers for snapshots, and for the bootstrap: a snapshot and the messages after it in one response.
//!
//! Storing a snapshot deletes the messages before its offset, so it needs the permission to trim, and is audited. Only
//! the newest snapshot exists, so a client that follows a redirect may find its target replaced. A bootstrap takes the
//! snapshot and the messages from one version of the stream, which leaves no gap between them.

use std::collections::HashSet;

use axum::extract::{Request, State};
use axum::response::Response;
use bytes::{BufMut, Bytes, BytesMut};
use http::{StatusCode, Uri, header, request::Parts};

use crate::api::durable::error::{Error, Result};
use crate::api::durable::{
    header_names, headers, pages::reach, position, precondition, respond::ResponseBuilder,
    stream_path::SnapshotInPath, stream_path::authorize, stream_path::authorize_read,
};
use crate::api::http::gateway::GatewayLimits;
use crate::api::http::request::body;
use crate::api::http::request::uri::Query;
use crate::api::http::security::access::Access;
use crate::api::http::security::audit::Audit;
use crate::api::state::Api;
use crate::service::durable::{StreamReader, StreamSnapshot};
use crate::types::access::Operation;
use crate::types::{durable::ContentType, limits::DURABLE_APPEND_BYTES_MAX};

/// Largest size of the messages in a bootstrap, without the snapshot.
const BOOTSTRAP_BYTES_MAX: u64 = 1024 * 1024;
/// Offset in the response if there is no snapshot.
const NONE: &str = "-1";
/// Start of a multipart boundary. 16 hexadecimal digits follow.
const BOUNDARY: &[u8] = b"leat-part-";

fn no_snapshot() -> Error {
    Error::not_found("there is no snapshot at this path".to_owned())
}

/// `PUT …/snapshot/{offset}`
pub(crate) async fn put(
    State(api): State<Api>,
    access: Access,
    SnapshotInPath(stream, at): SnapshotInPath,
    request: Request,
) -> Result<Response> {
    let (service, stream) = authorize(&access, &[Operation::Trim], stream)?;
    let (Parts { uri, headers, .. }, body) = request.into_parts();
    let condition = precondition::of_deletion(&uri, &headers)?;
    let content_type = headers::content_type(&headers)?.unwrap_or_else(ContentType::octet_stream);
    let at = at.ok_or_else(no_snapshot)?;
    let limits = api.options.body_limits(DURABLE_APPEND_BYTES_MAX);
    let bytes = body::read(&headers, body, limits).await?;
    let snapshot = StreamSnapshot {
        at,
        content_type,
        bytes,
    };
    let audit = Audit::stream(&access, Operation::Trim, &stream.bucket, &stream.name)
        .detail(at.to_string());
    let snapshots = service.durable().snapshots();
    let put = snapshots.put_snapshot(&stream, &snapshot, &condition);
    let tail = audit.run(put).await?;
    Ok(ResponseBuilder::empty(StatusCode::NO_CONTENT)
        .next_offset(tail)
        .header(header_names::SNAPSHOT_OFFSET, position::offset(at))
        .build())
}

/// `GET …/snapshot`: redirects to the current snapshot.
pub(crate) async fn latest(
    access: Access,
    SnapshotInPath(stream, _): SnapshotInPath,
    Parts { uri, .. }: Parts,
) -> Result<Response> {
    let (service, stream) = authorize(&access, &[Operation::Read], stream)?;
    let properties = service.durable().durable_properties(&stream).await?;
    let Some(at) = properties.snapshot_at else {
        // With a snapshot, the target of the redirect checks the condition.
        let condition = precondition::of_read(&uri)?;
        if condition.incarnation.is_some() {
            let (_, reader) = service.durable().snapshots().snapshot(&stream).await?;
            condition.check(&reader.known_properties()?.tag())?;
        }
        return Err(no_snapshot());
    };
    // A relative address is right behind every proxy. The query can contain the client's link.
    let query = uri
        .query()
        .map(|query| format!("?{query}"))
        .unwrap_or_default();
    let location = format!("snapshot/{}{query}", position::offset(at));
    Ok(ResponseBuilder::empty(StatusCode::TEMPORARY_REDIRECT)
        .header(header::LOCATION, location)
        .header(header::CACHE_CONTROL, "no-store")
        .build())
}

/// `GET …/snapshot/{offset}`
pub(crate) async fn get(
    access: Access,
    SnapshotInPath(stream, at): SnapshotInPath,
    uri: Uri,
) -> Result<Response> {
    let (service, stream) = authorize(&access, &[Operation::Read], stream)?;
    let condition = precondition::of_read(&uri)?;
    let (snapshot, reader) = service.durable().snapshots().snapshot(&stream).await?;
    condition.check(&reader.known_properties()?.tag())?;
    let snapshot = snapshot
        .filter(|snapshot| Some(snapshot.at) == at)
        .ok_or_else(no_snapshot)?;
    Ok(
        ResponseBuilder::with_body(&snapshot.content_type, snapshot.bytes)
            .next_offset(snapshot.at)
            .incarnation(reader.incarnation())
            .header(header_names::SNAPSHOT_OFFSET, position::offset(snapshot.at))
            .header_if(reader.is_at_tail(), header_names::UP_TO_DATE, "true")
            .header(header::CACHE_CONTROL, "no-cache")
            .build(),
    )
}

/// `DELETE …/snapshot/{offset}`. The current snapshot cannot be deleted, and older ones no longer exist.
pub(crate) async fn delete(
    access: Access,
    SnapshotInPath(stream, at): SnapshotInPath,
) -> Result<Response> {
    let (service, stream) = authorize(&access, &[Operation::Trim], stream)?;
    if at.is_some()
        && service
            .durable()
            .durable_properties(&stream)
            .await?
            .snapshot_at
            == at
    {
        let why = "the current snapshot replaces the beginning of the stream; it can only be replaced by a newer one";
        return Err(Error::new(StatusCode::CONFLICT, "current_snapshot", why));
    }
    Err(no_snapshot())
}

/// `GET …/bootstrap`
pub(crate) async fn bootstrap(
    access: Access,
    SnapshotInPath(stream, _): SnapshotInPath,
    Parts {
        uri, extensions, ..
    }: Parts,
) -> Result<Response> {
    if Query::new(uri.query().unwrap_or_default())
        .text("live")?
        .is_some()
    {
        return Err(Error::bad_request(
            "a bootstrap is a single response; continue with a live read from `stream-next-offset`",
        ));
    }
    let (service, stream) = authorize_read(&access, Operation::Read, stream, &uri).await?;
    let condition = precondition::of_read(&uri)?;
    let (snapshot, mut reader) = service.durable().snapshots().snapshot(&stream).await?;
    condition.check(&reader.known_properties()?.tag())?;
    let bytes_max = GatewayLimits::of(&extensions).and_then(|gateway| gateway.body_bytes_max());
    let parts = parts(snapshot.as_ref(), &mut reader, bytes_max).await?;
    let properties = reader.known_properties()?;

    let at = snapshot.map_or_else(|| NONE.to_owned(), |snapshot| position::offset(snapshot.at));
    let content_type = ContentType::new(&format!("multipart/mixed; boundary={}", parts.boundary));
    let content_type = content_type.map_err(|error| Error::bad_request(error.to_string()))?;
    Ok(
        ResponseBuilder::with_body(&content_type, parts.out.freeze())
            .next_offset(reader.next())
            .incarnation(reader.incarnation())
            .header(header_names::SNAPSHOT_OFFSET, at)
            .reach(reach(&properties, &reader))
            .header(header::CACHE_CONTROL, "no-store")
            .build(),
    )
}

/// Encoder for a multipart body.
struct Multipart {
    boundary: String,
    out: BytesMut,
}

impl Multipart {
    fn part(&mut self, content_type: &str, bytes: &[u8]) {
        let boundary = &self.boundary;
        let head = format!("--{boundary}\r\ncontent-type: {content_type}\r\n\r\n");
        self.out.put_slice(head.as_bytes());
        self.out.put_slice(bytes);
        self.out.put_slice(b"\r\n");
    }
}

/// Encodes the snapshot, or an empty part, and one part for each message.
async fn parts(
    snapshot: Option<&StreamSnapshot>,
    reader: &mut StreamReader,
    body_bytes_max: Option<usize>,
) -> Result<Multipart> {
    let empty = (ContentType::octet_stream(), Bytes::new());
    let (content_type, first) = snapshot.map_or(empty, |snapshot| {
        (snapshot.content_type.clone(), snapshot.bytes.clone())
    });
    // A gateway receives the body as base64.
    let left = body_bytes_max.map_or(u64::MAX, |max| {
        (max as u64 / 4 * 3).saturating_sub(first.len() as u64)
    });
    let bytes_max = BOOTSTRAP_BYTES_MAX.min(left).max(1);
    reader.limit_read_ahead(bytes_max);
    let messages = reader.read_messages(bytes_max).await?;
    let message_type = reader.known_properties()?.content_type;
    let all = std::iter::once(&first).chain(messages.iter().map(|message| &message.body));
    let mut parts = Multipart {
        boundary: boundary(all),
        out: BytesMut::new(),
    };
    parts.part(content_type.as_str(), &first);
    for message in &messages {
        parts.part(message_type.as_str(), &message.body);
    }
    parts
        .out
        .put_slice(format!("--{}--\r\n", parts.boundary).as_bytes());
    Ok(parts)
}

/// Chooses a boundary that no part contains: the smallest number that no part has after [`BOUNDARY`]. This needs one pass
/// over the parts, whatever they contain.
fn boundary<'a>(parts: impl Iterator<Item = &'a Bytes>) -> String {
    let number = |at: &[u8]| {
        let digits = std::str::from_utf8(at.strip_prefix(BOUNDARY)?).ok()?;
        u64::from_str_radix(digits, 16).ok()
    };
    let used: HashSet<u64> = parts
        .flat_map(|part| part.windows(BOUNDARY.len() + 16))
        .filter_map(number)
        .collect();
    let free = (0..)
        .find(|count| !used.contains(count))
        .unwrap_or_default();
    format!("{}{free:016x}", String::from_utf8_lossy(BOUNDARY))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_part_contains_the_boundary() {
        let first = Bytes::from_static(b"a leat-part-0000000000000000 b");
        assert_eq!(boundary([&first].into_iter()), "leat-part-0000000000000001");
        let cut = Bytes::from_static(b"leat-part-00000000000000");
        assert_eq!(
            boundary([&cut, &cut].into_iter()),
            "leat-part-0000000000000000"
        );
    }

    #[test]
    fn a_boundary_is_found_if_many_numbers_are_used() {
        let used: String = (0..40_000)
            .rev()
            .map(|count| format!("leat-part-{count:016x}"))
            .collect();
        assert_eq!(
            boundary([&Bytes::from(used)].into_iter()),
            "leat-part-0000000000009c40"
        );
    }
}
