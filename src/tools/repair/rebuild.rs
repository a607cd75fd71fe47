//! Builds the content of a manifest that is lost, from the objects that remain of its stream.
//!
//! `numbering.rs` finds the records. The state of the log comes from the newest source that has one. What deletes
//! records stays off, because a wrong guess about it could not be undone.

use std::collections::HashSet;

use crate::backup::SavedStream;
use crate::storage::format::manifest::{LogState, Manifest};
use crate::storage::format::{durable_state::DurableState, erased::Form, maintenance::PendingCopy};
use crate::storage::key::{self, StreamKind};
use crate::tools::repair::journal::JournalRecords;
use crate::tools::repair::loose::LooseChunks;
use crate::tools::repair::numbering::{Numbering, unbounded};
use crate::tools::repair::piece::{Piece, Source};
use crate::tools::repair::saved;
use crate::tools::repair::work::{Error, Result, Work};
use crate::tools::repair::writer::{Writer, span};
use crate::types::display::{count, duration, records};
use crate::types::durable::{ContentType, Lifetime};
use crate::types::{config::RetentionPolicy, time::rfc3339};

/// Fills an empty manifest with what is left of its incarnation.
pub(super) async fn from_remains(
    work: &mut Work<'_>,
    mut next: Manifest,
    pending: Option<&JournalRecords>,
) -> Result<Manifest> {
    work.load_saved(&next, None).await?;
    let saved = work.saved_version().map(|version| version.manifest.clone());
    let logs = pending
        .map(|pending| &pending.log)
        .into_iter()
        .chain(saved.as_ref().map(|saved| &saved.log));
    let known = logs.max_by_key(|log| log.next_seq_num).cloned();
    let end = known.as_ref().map(|log| {
        span(
            log.next_seq_num..log.next_seq_num,
            log.last_timestamp..=log.last_timestamp,
            log.last_arrival_ms..=log.last_arrival_ms,
        )
    });
    next.log = known.unwrap_or_default();
    next.config.retention_policy = RetentionPolicy::Infinite;
    let side_objects: HashSet<_> = next.side_objects().map(|object| object.id).collect();
    let mut loose = LooseChunks::load(work.store(), &next, &side_objects).await?;
    if loose.has_feed_events() && !Form::of(&next).has_copies() {
        work.loses(
            "its role as a feed: no erasure reaches the copies in it, so delete it if you erase records",
        );
    }
    if let Some(saved) = &saved {
        next.log.trim_point = next.log.trim_point.max(saved.log.trim_point);
    }
    let settings = work
        .saved
        .as_ref()
        .and_then(SavedStream::newest_of_any_history);
    if let Some(settings) = settings.cloned() {
        take_settings(work, &mut next, &settings);
    } else if end.is_some() || !loose.is_empty() {
        guess_settings(work, &mut next, &loose)?;
    }

    let mut pieces = saved::pieces(work, &loose, &unbounded());
    pieces.extend(pending.into_iter().flat_map(JournalRecords::pieces));
    let stream = next.clone();
    let mut writer = Writer::new(work, &stream);
    let mut numbering = Box::pin(Numbering::load(
        &mut writer,
        &mut loose,
        unbounded(),
        pieces,
    ))
    .await?;
    let mut pieces = Box::pin(numbering.lay_out_all(end)).await?;
    let doubts = saved.as_ref().map(|saved| describe_doubts(saved, &pieces));
    let ends = pieces.first().zip(pieces.last());
    let ends = ends.map(|(first, last)| (first.span.base_seq, last.span));
    let inline = pieces.split_off(inline_from(&pieces));
    let chunks = Box::pin(numbering.write(pieces)).await?;
    writer.append_chunks(&mut next, chunks).await?;
    for Piece { source, span, .. } in inline {
        next.log.next_seq_num = span.base_seq;
        next.log.last_timestamp = span.timestamp_floor;
        match (source, pending) {
            (Source::Journal(_), Some(pending)) => pending.push_commits(span.seq_nums(), &mut next),
            _ => {
                writer
                    .append_lost(&mut next, span.end_seq(), span.last_arrival_ms)
                    .await?;
            }
        }
    }
    let trim_point = writer.needed_from;
    next.log.trim_point = trim_point;
    if let Some((start, last)) = ends {
        if start > trim_point {
            writer.work.loses(format!(
                "the records before {start}, unless they were trimmed or have expired"
            ));
        }
        if trim_point < stream.log.trim_point || last.end_seq() < stream.log.last_trim() {
            next.log.pending_trims.clear();
        }
        next.log = LogState {
            next_seq_num: last.end_seq(),
            last_timestamp: last.last_timestamp,
            last_arrival_ms: last.last_arrival_ms,
            trim_point: trim_point.max(start).min(last.end_seq()),
            ..next.log
        };
    } else {
        next.log.trim_point = next.log.next_seq_num;
    }
    if next.refs().next().is_some() {
        // Have the sweeper copy the chunks to the new data class, or lifecycle rules would delete them after the former
        // retention.
        next.maintenance.copy = Some(PendingCopy {
            from: next.log.trim_point,
            to: next.log.next_seq_num,
            since_ms: writer.work.now_ms(),
        });
    }
    writer.shrink(&mut next).await?;
    if writer.finish().await?.has_guess && work.saved.is_some() && next.cipher.is_some() {
        work.loses("perhaps the means to decrypt the records at guessed positions");
    }
    work.effect.losses.extend(doubts.unwrap_or_default());
    if loose.unusable() > 0 {
        work.loses(format!(
            "the content of {}: later records may get its numbers",
            count(loose.unusable(), "unusable chunk")
        ));
    }
    loose.set_aside(work).await?;
    Ok(next)
}

/// What may have happened to a stream since it was saved. Only the lost manifest could tell.
fn describe_doubts(saved: &Manifest, pieces: &[Piece]) -> Vec<String> {
    let unnoted = "perhaps another history or a deletion since the backup, if a release before 0.1.11 or an \
                   interrupted command has left no note of it: then repair without --from, or delete the stream again";
    let mut doubts = vec![unnoted.to_owned()];
    let saved_end = saved.log.next_seq_num;
    let next = pieces.iter().find(|piece| piece.span.end_seq() > saved_end);
    if let Some(gap) = next.filter(|piece| matches!(piece.source, Source::Lost)) {
        doubts.push(format!(
            "perhaps a trim or the expiry of {}: if so, repair without --from, \
             which needs no placeholders before the first surviving index page",
            records(&gap.span.seq_nums())
        ));
    }
    doubts
}

/// The index from which pieces go into the inline tail: the newest commits of a journal, and the gaps before them.
fn inline_from(pieces: &[Piece]) -> usize {
    let is_journal = |piece: &Piece| {
        matches!(piece.source, Source::Journal(_)) && piece.is_whole() && !piece.is_guess
    };
    if !pieces.last().is_some_and(is_journal) {
        return pieces.len();
    }
    let needs_chunk = |piece: &Piece| !is_journal(piece) && !matches!(piece.source, Source::Lost);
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
        "the settings that delete, which stay off: the backup has {limits}"
    ));
    work.loses("changes since the backup: its configuration, fencing token, producers, snapshot and closing may be stale, and trimmed records may return");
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
fn guess_settings(work: &mut Work<'_>, next: &mut Manifest, loose: &LooseChunks) -> Result<()> {
    if next.identity.as_ref().map(|identity| identity.kind) == Some(StreamKind::Durable) {
        let content_type =
            ContentType::new(loose.content_type()).expect("these content types are valid");
        let guessed = DurableState::new(content_type, Lifetime::Unlimited, work.now_ms());
        let durable = next.log.durable.get_or_insert(Box::new(guessed));
        work.loses(format!(
            "perhaps its lifetime, producers, snapshot and closing: its content type is now {:?}",
            durable.content_type.as_str()
        ));
    } else {
        work.loses("its configuration, and perhaps trims and a fencing token: it now keeps its records for ever");
    }
    if next.cipher.is_some() && !loose.chunks.is_empty() {
        // The key of a restored stream depends on the incarnation that wrote its oldest chunks.
        let own = next.header.incarnation;
        match loose.first_foreign_writer(own) {
            Some(origin) => next.header.set_origin(origin),
            None if key::is_restored(own) => {
                let why = "its records could not be decrypted; use `leat repair --from BACKUP`, or delete the stream, and restore it again";
                return Err(Error::Impossible(why.to_owned()));
            }
            None => {}
        }
        work.loses("perhaps the means to decrypt its records, if their numbers differ or it was restored from a backup");
    }
    Ok(())
}
