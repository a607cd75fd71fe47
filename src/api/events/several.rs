//! Responds to several reads of one stream in one request, each with its first page.
//!
//! A decision often needs several queries. Together they need one round trip, and one check that the stream is current.
//! They are searched concurrently only if memory is plentiful.
//!
//! A read that fails by itself, or whose page does not fit beside the others, gets `null`. The client then sends it alone.

use axum::response::Response;
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{join_all, try_join_all};
use http::{StatusCode, request::Parts};

use crate::api::events::input::GivenRead;
use crate::api::events::pages::{PAGE_BYTES, Pages, PagesRequest};
use crate::api::events::params;
use crate::api::http::gateway::GatewayLimits;
use crate::api::http::respond::json_bytes;
use crate::api::v1::error::{Error, Result};
use crate::api::v1::headers::{self, ResponseKind};
use crate::runtime::beside::beside;
use crate::runtime::memory::{Held, Share};

/// Most types and tags, over all queries, that are searched concurrently. Each loads parts of the event index outside
/// the memory budget.
const TERMS_AT_ONCE: usize = 24;
/// Size of the pages in one response.
const BODY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Responds with the first page of each read. `common` has the parameters of the URL, which apply to all of them.
pub(super) async fn respond(
    common: PagesRequest,
    reads: Vec<GivenRead>,
    parts: &Parts,
) -> Result<Response> {
    params::check_shared(&parts.uri)?;
    if headers::response_kind(&parts.headers) == ResponseKind::Events {
        return Err(Error::invalid(
            "server-sent events cannot follow several `reads`: send one `query`",
        ));
    }
    let mut requests = Vec::new();
    for (index, read) in reads.into_iter().enumerate() {
        let request = request_of(&common, read);
        requests.push(request.map_err(|error| of_read(index, error))?);
    }
    let terms: usize = requests.iter().map(count_terms).sum();
    let has_whole_search = requests.iter().any(searches_whole_stream);
    let Some((first, others)) = requests.split_first() else {
        return Err(Error::invalid("`reads` must have at least one read"));
    };

    let first = first.open().await?;
    let mut held = first.wait_for_memory().await?;
    held.shrink(0);
    let mut opened = try_join_all(others.iter().map(|other| other.open_after(&first))).await?;
    opened.insert(0, first);

    // The budget counts a page only when it is complete. So searches run at the same time only if memory is plentiful.
    let room = if terms <= TERMS_AT_ONCE {
        take_room(&common.memory, opened.len())
    } else {
        None
    };
    let pages = match room {
        Some(_) if has_whole_search => read_beside_segments(&mut opened).await?,
        Some(_) => read_at_once(&mut opened).await?,
        None => read_in_turn(&mut opened).await?,
    };
    let body = join_pages(pages, common.gateway);
    held.raise_to(body.len());
    Ok(json_bytes(StatusCode::OK, held.keep(body.into())))
}

fn request_of(common: &PagesRequest, read: GivenRead) -> Result<PagesRequest> {
    let mut params = common.params.of_one(read)?;
    common.permitted.limit_read(&mut params.read)?;
    Ok(PagesRequest {
        params,
        ..common.clone()
    })
}

/// Names the read in the message of its error.
fn of_read(index: usize, error: Error) -> Error {
    match error {
        Error::Coded(error) => Error::new(error.code, format!("read {index}: {}", error.message)),
        other => other,
    }
}

fn count_terms(request: &PagesRequest) -> usize {
    let items = request.params.read.query.items().iter();
    items
        .map(|item| (item.types.len() + item.tags.len()).max(1))
        .sum()
}

fn searches_whole_stream(request: &PagesRequest) -> bool {
    let read = &request.params.read;
    read.state.is_none() && read.after.is_none()
}

/// Takes the memory for so many searches, if enough remains for their pages.
fn take_room(memory: &Share, reads: usize) -> Option<Held> {
    let bytes = reads * PAGE_BYTES;
    // Require four times the memory, so that most stays free for the pages. `try_take` would cap an oversized request
    // at the whole budget instead of failing.
    if 4 * bytes > memory.budget_bytes() {
        return None;
    }
    let mut room = memory.try_take(4 * bytes)?;
    room.shrink(bytes);
    Some(room)
}

/// Runs the reads concurrently, and prefetches their index segments while their saved states load. That pays off if the
/// request must load segments anyway.
async fn read_beside_segments(opened: &mut [Pages]) -> Result<Vec<Option<Bytes>>> {
    let segments = join_all(opened.iter().filter_map(Pages::load_beside_state));
    beside(read_at_once(opened), segments.map(drop)).await
}

async fn read_at_once(opened: &mut [Pages]) -> Result<Vec<Option<Bytes>>> {
    try_join_all(opened.iter_mut().map(Pages::try_next_json)).await
}

async fn read_in_turn(opened: &mut [Pages]) -> Result<Vec<Option<Bytes>>> {
    let mut pages = Vec::new();
    for read in opened {
        pages.push(read.try_next_json().await?);
    }
    Ok(pages)
}

/// The body of the response, with the pages that fit into it.
fn join_pages(pages: Vec<Option<Bytes>>, gateway: Option<GatewayLimits>) -> Vec<u8> {
    let buffering = gateway.filter(|gateway| gateway.buffered_bytes_max.is_some());
    let mut body = br#"{"pages":["#.to_vec();
    for (index, page) in pages.into_iter().enumerate() {
        if index > 0 {
            body.push(b',');
        }
        let start = body.len();
        if let Some(page) = page.filter(|page| start + page.len() <= BODY_BYTES_MAX) {
            body.extend_from_slice(&page);
            if buffering.is_none_or(|gateway| gateway.fits(&body)) {
                continue;
            }
            body.truncate(start);
        }
        body.extend_from_slice(b"null");
    }
    body.extend_from_slice(b"]}");
    body.shrink_to_fit();
    body
}
