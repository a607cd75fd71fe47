//! Finds where a read of a given size ends, without loading any record.
//!
//! A response that is streamed must name its end before it has read its records. The index knows the size of each
//! chunk, so the search loads only the index pages in which the read begins or ends.

use crate::engine::error::Result;
use crate::engine::objects::upload::load_page;
use crate::engine::shared::Shared;
use crate::storage::format::manifest::Manifest;

/// Returns a sequence number up to which the records from `from` on have at most `metered_bytes_max` bytes.
///
/// Chunks and inline commits count as a whole, so the range can be shorter than possible by a chunk at each end.
pub(crate) async fn end_within(
    shared: &Shared,
    manifest: &Manifest,
    from: u64,
    metered_bytes_max: u64,
) -> Result<u64> {
    let mut left = metered_bytes_max;
    // The oldest ref is on top.
    let mut stack: Vec<_> = manifest.refs().rev().copied().collect();
    while let Some(index_ref) = stack.pop() {
        if index_ref.end_seq() <= from {
            continue;
        }
        let fits = index_ref.metered_bytes <= left;
        if index_ref.is_page() && (index_ref.base_seq < from || !fits) {
            let page = load_page(shared, manifest, &index_ref).await?;
            stack.extend(page.refs.iter().rev().copied());
        } else if fits {
            left -= index_ref.metered_bytes;
        } else {
            return Ok(index_ref.base_seq.max(from));
        }
    }
    let mut end = manifest.tail_base();
    for commit in &manifest.tail.0 {
        if end + commit.count > from {
            if commit.metered_bytes > left {
                break;
            }
            left -= commit.metered_bytes;
        }
        end += commit.count;
    }
    Ok(end.max(from))
}
