//! Builds the content of a manifest that is lost, from the objects that remain of its stream.
//!
//! [`from_remains`] takes four steps:
//!
//! 1. The state of the log, such as its end and its fencing token, comes from the journal or the backup, whichever is newer.
//! 2. The settings come from the backup, or are derived from the chunks. Those that delete records stay off, because a wrong
//!    guess about them could not be undone.
//! 3. The records get their positions (`numbering.rs`), and are written to chunks or to the inline tail.
//! 4. The start and the end of the log are set to those of the records that were found.

use std::{collections::HashSet, ops::Range};

use crate::backup::SavedStream;
use crate::cli::repair::numbering::{Numbering, unbounded};
use crate::cli::repair::piece::{Piece, PieceOrigin};
use crate::cli::repair::saved;
use crate::cli::repair::unreferenced::UnreferencedChunks;
use crate::cli::repair::work::{Error, Result, Work};
use crate::cli::repair::writer::{Writer, span};
use crate::cli::repair::{effect::NextStep, journal::JournalRecords};
use crate::storage::format::durable_state::DurableState;
use crate::storage::format::erasures::erased::Form;
use crate::storage::format::index::Ref;
use crate::storage::format::maintenance::PendingCopy;
use crate::storage::format::manifest::Manifest;
use crate::storage::key::{self, StreamKind};
use crate::types::display::{count, duration, records};
use crate::types::durable::{ContentType, Lifetime};
use crate::types::{config::RetentionPolicy, time::rfc3339};

/// What is left of a stream whose manifest is lost, apart from its backup.
struct Remains<'a> {
    unreferenced: UnreferencedChunks,
    journal: Option<&'a JournalRecords>,
    /// An empty span at the end that the stream is known to have reached.
    known_end: Option<Ref>,
}

/// The records that a rebuilt stream has got.
struct Layout {
    first_seq_num: u64,
    /// The numbers and times of the last piece.
    last: Ref,
    /// The placeholders that directly follow the saved records.
    gap_after_backup: Option<Range<u64>>,
}

/// Fills an empty manifest with what is left of its incarnation.
pub(super) async fn from_remains(
    work: &mut Work<'_>,
    mut next: Manifest,
    journal: Option<&JournalRecords>,
) -> Result<Manifest> {
    work.load_saved(&next, None).await?;
    let known_end = recover_log_state(work, &mut next, journal);
    let side_objects: HashSet<_> = next.side_objects().map(|object| object.id).collect();
    let mut remains = Remains {
        unreferenced: UnreferencedChunks::load(work, &next, &side_objects).await?,
        journal,
        known_end,
    };
    recover_settings(work, &mut next, &remains)?;
    let without_records = next.clone();
    let mut writer = Writer::new(work, &without_records);
    let layout = recover_records(&mut writer, &mut next, &mut remains).await?;
    set_log_bounds(&mut writer, &mut next, layout.as_ref());
    writer.shrink(&mut next).await?;
    let declared = writer.finish().await?;

    if declared.has_guess && work.saved.is_some() && next.cipher.is_some() {
        work.loses("records at guessed positions may fail to decrypt, because their encryption depends on the position");
    }
    warn_of_changes_since_backup(work, layout.as_ref());
    let unusable = remains.unreferenced.unusable();
    if unusable > 0 {
        work.loses(format!(
            "the content of {}: later records may get its numbers",
            count(unusable, "unusable chunk")
        ));
    }
    remains.unreferenced.set_aside(work).await?;
    Ok(next)
}

/// Takes the state of the log from the journal or the backup, whichever reaches further. Returns an empty span at its end.
fn recover_log_state(
    work: &Work<'_>,
    next: &mut Manifest,
    journal: Option<&JournalRecords>,
) -> Option<Ref> {
    let saved = work.saved_version().map(|version| &version.manifest.log);
    let logs = journal.map(|journal| &journal.log).into_iter().chain(saved);
    let newest = logs.max_by_key(|log| log.next_seq_num)?;
    next.log = newest.clone();
    if let Some(saved) = saved {
        next.log.trim_point = newest.trim_point.max(saved.trim_point);
    }
    Some(span(
        newest.next_seq_num..newest.next_seq_num,
        newest.last_timestamp..=newest.last_timestamp,
        newest.last_arrival_ms..=newest.last_arrival_ms,
    ))
}

/// Takes the settings from the backup, or else derives them from the chunks. The retention becomes infinite.
fn recover_settings(work: &mut Work<'_>, next: &mut Manifest, remains: &Remains<'_>) -> Result<()> {
    next.config.retention_policy = RetentionPolicy::Infinite;
    let unreferenced = &remains.unreferenced;
    if unreferenced.has_feed_events() && !Form::of(next).has_copies() {
        work.loses(
            "its role as a feed: no erasure reaches the copies in it, so delete it if you erase records",
        );
    }
    let saved = work
        .saved
        .as_ref()
        .and_then(SavedStream::newest_of_any_history);
    if let Some(saved) = saved.cloned() {
        take_settings(work, next, &saved);
    } else if remains.known_end.is_some() || !unreferenced.is_empty() {
        guess_settings(work, next, unreferenced)?;
    } else {
        return Ok(());
    }
    work.advises(NextStep::SetRetention);
    Ok(())
}

/// Gives the records of all sources their positions, and adds them to the manifest. Returns `None` if there are none.
async fn recover_records(
    writer: &mut Writer<'_, '_>,
    next: &mut Manifest,
    remains: &mut Remains<'_>,
) -> Result<Option<Layout>> {
    let saved = writer.work.saved_version();
    let saved_end = saved.map(|saved| saved.manifest.log.next_seq_num);
    let mut stored = saved::pieces(writer.work, &remains.unreferenced, &unbounded());
    stored.extend(remains.journal.into_iter().flat_map(JournalRecords::pieces));
    let numbering = Numbering::load(writer, &mut remains.unreferenced, unbounded(), stored);
    let mut numbering = numbering.await?;
    let mut pieces = numbering.lay_out_all(remains.known_end).await?;
    let layout = Layout::of(&pieces, saved_end);

    let inline = pieces.split_off(inline_from(&pieces));
    let chunks = numbering.write(pieces).await?;
    writer.append_chunks(next, chunks).await?;
    for Piece { source, span, .. } in inline {
        next.log.next_seq_num = span.base_seq;
        next.log.last_timestamp = span.timestamp_floor;
        match (source, remains.journal) {
            (PieceOrigin::Journal(_), Some(journal)) => journal.push_commits(span.seq_nums(), next),
            _ => {
                writer
                    .append_lost(next, span.end_seq(), span.last_arrival_ms)
                    .await?;
            }
        }
    }
    Ok(layout)
}

impl Layout {
    /// Describes the pieces of a stream whose backup ends before the position `saved_end`.
    fn of(pieces: &[Piece], saved_end: Option<u64>) -> Option<Self> {
        let after_backup =
            saved_end.and_then(|end| pieces.iter().find(|piece| piece.span.end_seq() > end));
        Some(Self {
            first_seq_num: pieces.first()?.span.base_seq,
            last: pieces.last()?.span,
            gap_after_backup: after_backup
                .filter(|piece| matches!(piece.source, PieceOrigin::Lost))
                .map(|gap| gap.span.seq_nums()),
        })
    }
}

/// Sets the trim point and the end of the log to the records that were found.
fn set_log_bounds(writer: &mut Writer<'_, '_>, next: &mut Manifest, layout: Option<&Layout>) {
    let Some(Layout {
        first_seq_num,
        last,
        ..
    }) = layout
    else {
        next.log.trim_point = next.log.next_seq_num;
        return;
    };
    let trim_point = writer.needed_from;
    if *first_seq_num > trim_point {
        writer.work.loses_records(format!(
            "the records before {first_seq_num}, unless they were trimmed or have expired"
        ));
    }
    // The trims of the journal or the backup belong to other positions if they reach beyond these records.
    let known = &writer.stream.log;
    if trim_point < known.trim_point || last.end_seq() < known.last_trim() {
        next.log.pending_trims.clear();
    }
    next.log.next_seq_num = last.end_seq();
    next.log.last_timestamp = last.last_timestamp;
    next.log.last_arrival_ms = last.last_arrival_ms;
    next.log.trim_point = trim_point.max(*first_seq_num).min(last.end_seq());
    if next.refs().next().is_some() {
        // Have the sweeper copy the chunks to the new data class, or lifecycle rules would delete them after the former
        // retention.
        next.maintenance.copy = Some(PendingCopy {
            from: next.log.trim_point,
            to: next.log.next_seq_num,
            since_ms: writer.work.now_ms(),
        });
    }
}

/// Says what may have happened to a stream since it was saved. Only the lost manifest could tell.
fn warn_of_changes_since_backup(work: &mut Work<'_>, layout: Option<&Layout>) {
    if work.saved_version().is_none() {
        return;
    }
    work.loses(
        "a deletion or an earlier repair since the backup goes unnoticed, if it was interrupted or a release before 0.1.11 made it: \
         after a deletion, delete the stream again; after a repair, leave out --from",
    );
    if let Some(gap) = layout.and_then(|layout| layout.gap_after_backup.as_ref()) {
        work.loses_records(format!(
            "the gap of {} may only come from a trim or from expiry: if so, repair without --from, \
             which needs no placeholders before the first surviving index page",
            records(gap)
        ));
    }
}

/// The index from which pieces go into the inline tail: the newest commits of a journal, and the gaps before them.
fn inline_from(pieces: &[Piece]) -> usize {
    let is_journal = |piece: &Piece| {
        matches!(piece.source, PieceOrigin::Journal(_)) && piece.is_whole() && !piece.is_guess
    };
    if !pieces.last().is_some_and(is_journal) {
        return pieces.len();
    }
    let needs_chunk =
        |piece: &Piece| !is_journal(piece) && !matches!(piece.source, PieceOrigin::Lost);
    pieces
        .iter()
        .rposition(needs_chunk)
        .map_or(0, |last| last + 1)
}

/// Takes the settings from a backup, apart from those that delete: they may have been lifted since.
fn take_settings(work: &mut Work<'_>, next: &mut Manifest, saved: &Manifest) {
    next.config.storage_class = saved.config.storage_class;
    next.config.timestamping = saved.config.timestamping;
    next.creation_digest = saved.creation_digest;
    if saved.cipher.is_some() {
        next.header.set_origin(saved.header.origin());
    }
    if let Some(durable) = &mut next.log.durable {
        durable.lifetime = Lifetime::Unlimited;
    } else if let Some(durable) = &saved.log.durable {
        // The backup has another history, in which the positions of its snapshot and producers mean nothing.
        let content_type = durable.content_type.clone();
        let state = DurableState::new(content_type, Lifetime::Unlimited, work.now_ms());
        next.log.durable = Some(Box::new(state));
    }
    let limits = match saved.log.durable.as_ref().map(|durable| durable.lifetime) {
        None => describe_limits(
            saved.config.retention_policy,
            saved.config.delete_on_empty_min_age_secs,
        ),
        Some(Lifetime::Unlimited) => "an unlimited lifetime".to_owned(),
        Some(Lifetime::IdleSecs(secs)) => {
            format!("a lifetime of {} after the last use", duration(secs))
        }
        Some(Lifetime::UntilMs(at_ms)) => format!("a lifetime until {}", rfc3339(at_ms)),
    };
    work.does("take its configuration from the backup");
    work.loses(format!(
        "its retention and other settings that delete, which stay off: the backup has {limits}"
    ));
    work.loses("changes since the backup: its configuration, fencing token, producers, snapshot and closing may be stale, trimmed records may return, and an untrim must be repeated");
}

/// Describes the settings by which an S2 stream or its records are deleted.
pub(super) fn describe_limits(retention: RetentionPolicy, delete_on_empty_secs: u64) -> String {
    let retention = match retention {
        RetentionPolicy::Age(secs) => format!("a retention of {}", duration(secs)),
        RetentionPolicy::Infinite => "an infinite retention".to_owned(),
    };
    match delete_on_empty_secs {
        0 => format!("{retention}, and no delete-on-empty"),
        secs => format!("{retention}, and delete-on-empty after {}", duration(secs)),
    }
}

/// Derives from the chunks what a stream needs in order to be read.
fn guess_settings(
    work: &mut Work<'_>,
    next: &mut Manifest,
    unreferenced: &UnreferencedChunks,
) -> Result<()> {
    if next.identity.as_ref().map(|identity| identity.kind) == Some(StreamKind::Durable) {
        let content_type =
            ContentType::new(unreferenced.content_type()).expect("these content types are valid");
        let guessed = DurableState::new(content_type, Lifetime::Unlimited, work.now_ms());
        let durable = next.log.durable.get_or_insert(Box::new(guessed));
        work.loses(format!(
            "its lifetime, producers, snapshot and closing, if it had any: its content type is now {:?}",
            durable.content_type.as_str()
        ));
    } else {
        work.loses(
            "its configuration, and any trims and fencing token: it now keeps its records for ever",
        );
    }
    if next.cipher.is_some() && !unreferenced.chunks.is_empty() {
        // The key of a restored stream depends on the incarnation that wrote its oldest chunks.
        let own = next.header.incarnation;
        match unreferenced.first_foreign_writer(own) {
            Some(origin) => next.header.set_origin(origin),
            None if key::is_restored(own) => {
                let why = "its records could not be decrypted; use `leat repair --from BACKUP`, or delete the stream, and restore it again";
                return Err(Error::Impossible(why.to_owned()));
            }
            None => {}
        }
        work.loses("its records may fail to decrypt, if they now have other positions or the stream was once restored from a backup");
    }
    Ok(())
}
