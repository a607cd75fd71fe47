//! Takes an erasure through its stages: the records, then their copies.
//!
//! A stream with copies is searched only when nothing can add a copy of the content any more (I-40).

use std::sync::Arc;

use crate::engine::{self, Eraser, ManifestVersion, Task};
use crate::service::context::Context;
use crate::service::error::{Error, Result, stream_error};
use crate::service::feed::Feeds;
use crate::service::lifecycle::catalog::list_catalog;
use crate::storage::cas::header::State;
use crate::storage::erasures::StoredErasure;
use crate::storage::feed_role::{former_feeds, parked_name};
use crate::storage::format::erasure::{Current, Erasure, Part, Stage, shown_as};
use crate::storage::format::{
    erased::Form, erasure_rule::Rule, identity::Identity, manifest::Manifest,
};
use crate::storage::lost_stream::{LostStream, catalog_entries};
use crate::types::name::{ContainerName, StreamName};
use crate::types::{id::ObjectId, record::FencingToken, stream::ListRequest, time::Deadline};

/// Whether records are changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Mode {
    Erase,
    Count,
}

/// Advances erasures. Any number of processes may advance the same one.
#[derive(Clone, Copy)]
pub(crate) struct Stages<'a> {
    pub(super) context: &'a Context,
    pub(super) feeds: &'a Feeds,
    pub(super) mode: Mode,
}

impl Stages<'_> {
    /// Notes where the feed ends when an erasure begins.
    ///
    /// Earlier streams with the name of the origin have all their copies before that position
    /// (I-27). A later stream of that name keeps its copies, even if it is deleted before the
    /// erasure has ended.
    pub(super) async fn note_end_of_feed(self, erasure: &mut Erasure) -> Result<()> {
        if erasure.origin.has_copies {
            return Ok(());
        }
        if let Some(name) = self.feed_name(&erasure.container()).await? {
            let feed = Identity {
                name,
                ..erasure.own().identity()
            };
            match self.add_copies(erasure, &feed).await {
                // The feed is damaged. The erasure must still be stored, so that the repair of the
                // feed finishes it.
                Err(Error::Storage { .. }) => {}
                added => added?,
            }
        }
        // The feed must not be searched before `Stage::Feeds`, so its part gets an empty range.
        for part in erasure.parts.iter_mut().skip(1) {
            part.end = part.start;
        }
        Ok(())
    }

    async fn feed_name(self, container: &ContainerName) -> Result<Option<StreamName>> {
        let header = self.feeds.load_header(container).await?;
        let link = header.as_ref().and_then(|header| header.feed_link());
        Ok(link.map(|link| link.config.name.clone()))
    }

    /// Advances an erasure and saves its progress, also after an error.
    pub(crate) async fn advance_stored(
        self,
        stored: &mut StoredErasure,
        deadline: Deadline,
    ) -> Result<()> {
        let mut advanced = Box::pin(self.follow_repair(&mut stored.doc)).await;
        if advanced.is_ok() {
            advanced = Box::pin(self.advance(&mut stored.doc, deadline)).await;
        }
        let saved = stored.save(self.context.store()).await;
        advanced?;
        Ok(saved?)
    }

    /// Finds out again which records are older than the request, if a repair has changed what the
    /// positions of the origin mean. The origin is the stream that the request has named.
    async fn follow_repair(self, erasure: &mut Erasure) -> Result<()> {
        if matches!(erasure.stage(), Stage::Waiting | Stage::Clean) {
            return Ok(());
        }
        let origin = erasure.own().identity();
        let current = load(self.context, &origin).await?;
        let Some(repaired) = current.filter(|current| erasure.must_follow(&current.doc)) else {
            return Ok(());
        };
        let stream = self.context.engine.stream(&origin);
        let tail = stream
            .first_arrived_after(&repaired.doc, erasure.started_ms)
            .await
            .map_err(|error| stream_error(&origin.name, error))?;
        erasure.follow(&repaired.doc, tail);
        Ok(())
    }

    /// Works until the deadline, or until a stage that only the sweeper ends.
    pub(super) async fn advance(self, erasure: &mut Erasure, deadline: Deadline) -> Result<()> {
        loop {
            while let Some(index) = erasure.parts.iter().position(|part| part.next < part.end) {
                Box::pin(self.advance_part(erasure, index, deadline)).await?;
                if deadline.has_passed() {
                    return Ok(());
                }
            }
            let next = match erasure.stage() {
                Stage::Records if !erasure.origin.is_copied() => Stage::Parked,
                Stage::Records => {
                    Box::pin(self.add_feeds(erasure)).await?;
                    Stage::Feeds
                }
                Stage::Feeds => {
                    Box::pin(self.add_parked(erasure)).await?;
                    Stage::Parked
                }
                Stage::Parked if erasure.is_cleaning => {
                    Box::pin(self.extend_parts(erasure)).await?;
                    Stage::Chunks
                }
                Stage::Parked => {
                    erasure.finished_ms = Some(self.context.now_ms());
                    erasure.journals = None;
                    Stage::Waiting
                }
                Stage::Chunks => Stage::Objects,
                Stage::Waiting | Stage::Objects | Stage::Clean => return Ok(()),
            };
            erasure.set_stage(next);
        }
    }

    /// Searches the stream of one part, until its end or the deadline.
    async fn advance_part(
        self,
        erasure: &mut Erasure,
        index: usize,
        deadline: Deadline,
    ) -> Result<()> {
        // The first part is that of the origin. The others are searched for copies.
        let copies = if index == 0 {
            None
        } else {
            erasure.parts.get(index).cloned()
        };
        let rule = Rule::new(erasure, copies);
        let task = match self.mode {
            Mode::Count => Task::Count,
            Mode::Erase if erasure.stage() == Stage::Chunks => Task::DropRefused,
            Mode::Erase => Task::Erase,
        };
        let Some(part) = erasure.parts.get_mut(index) else {
            return Ok(());
        };
        let stream = self.context.engine.stream(&part.identity());
        let erased_before = part.erased;
        let done = Eraser::new(&stream, &rule, task, part).run(deadline).await;
        if part.erased != erased_before {
            // The objects with these records cannot be removed yet, so the cleanup waits again.
            erasure.is_cleaning = false;
        }
        done.map_err(|error| stream_error(&stream.identity.name, error))
    }

    /// Adds parts for the feed and the former feeds. The feed first collects the origin, so that a
    /// collector that has read the records before their erasure cannot append them any more.
    async fn add_feeds(self, erasure: &mut Erasure) -> Result<()> {
        let origin = erasure.own().identity();
        let container = erasure.container();
        let feed_named = |name| Identity {
            name,
            ..origin.clone()
        };
        if !erasure.origin.is_feed {
            let stream = self.context.engine.stream(&origin);
            stream
                .reload()
                .await
                .map_err(|error| stream_error(&origin.name, error))?;
            self.feeds.settle_in_feed(&stream).await?;
            if let Some(name) = self.feed_name(&container).await? {
                self.add_copies(erasure, &feed_named(name)).await?;
            }
        }
        // A repair lists a lost feed as a former one before it frees its name. In this order, the erasure meets one of the two.
        let request = ListRequest {
            prefix: former_feeds(),
            ..ListRequest::after(None)
        };
        let former = list_catalog(self.context, origin.container, &request).await?;
        for entry in former.items {
            self.add_copies(erasure, &feed_named(entry.name)).await?;
        }
        Ok(())
    }

    /// Adds a part for the stream with parked events. That stream first gets another fencing token,
    /// so that no event that was read before its erasure can still be parked.
    async fn add_parked(self, erasure: &mut Erasure) -> Result<()> {
        let parked = Identity {
            name: parked_name(),
            ..erasure.own().identity()
        };
        let fence = |now: &Manifest| {
            if self.mode != Mode::Erase || !Form::of(now).has_copies() {
                return None;
            }
            let mut next = now.next();
            next.log.fencing_token =
                FencingToken::new(ObjectId::fresh().to_string()).expect("an id is short enough");
            Some(next)
        };
        match self.context.engine.stream(&parked).update(fence).await {
            Ok(_) => self.add_copies(erasure, &parked).await,
            Err(engine::Error::NoStream) => {
                // No event is parked, unless the stream has only lost its manifest.
                load_unless_lost(self.context, &parked).await?;
                Ok(())
            }
            Err(error) => Err(stream_error(&parked.name, error)),
        }
    }

    /// Adds the part for a stream that may have copies, or renews it.
    async fn add_copies(self, erasure: &mut Erasure, identity: &Identity) -> Result<()> {
        let copies = load_unless_lost(self.context, identity).await?;
        let Some(copies) = copies.filter(|version| Form::of(&version.doc).has_copies()) else {
            return Ok(());
        };
        let mut part = Part::new(identity, &copies.doc);
        part.current = self.current_stream(erasure).await?;

        let mut parts_with_copies = erasure.parts.iter_mut().skip(1);
        if let Some(known) =
            parts_with_copies.find(|known| known.incarnation() == part.incarnation())
        {
            part.earlier_end = known.earlier_end;
            part.erased = known.erased;
            // A later stream with the name of the origin may have copies before `earlier_end`. The
            // part remembers that stream, so that its copies stay after its deletion.
            if let Some(later) = known.current.take()
                && !later.is_origin
            {
                part.current = Some(later);
            }
            *known = part;
            return Ok(());
        }

        part.earlier_end = if erasure.finished_ms.is_none() {
            part.end
        } else if part.incarnation() == erasure.own().incarnation() {
            // The origin was a feed, which a repair has made a former feed.
            erasure.origin.tail
        } else {
            // A feed that began after the erasure has no copies of earlier streams.
            0
        };
        erasure.parts.push(part);
        Ok(())
    }

    /// The stream that has the name of the origin now, if any.
    async fn current_stream(self, erasure: &Erasure) -> Result<Option<Current>> {
        let origin = erasure.own();
        let Some(current) = load(self.context, &origin.identity()).await? else {
            return Ok(None);
        };
        if current.doc.header.state == State::Tombstone {
            return Ok(None);
        }
        // After a repair that the erasure has not followed yet, it cannot tell the older records of
        // the origin from the newer ones.
        if erasure.must_follow(&current.doc) {
            return Ok(None);
        }
        Ok(Some(Current {
            shown_as: shown_as(&current.doc),
            is_origin: current.doc.header.incarnation == origin.incarnation(),
        }))
    }

    /// Lets each part cover all records that its stream has now, to find refused batches.
    ///
    /// The refused repetition of an append lies behind the erased record, or in a later stream of
    /// the same name. That later stream gets a part, in which the rule selects no record.
    async fn extend_parts(self, erasure: &mut Erasure) -> Result<()> {
        let mut parts = erasure.parts.clone();
        for part in &mut parts {
            let stream = self.context.engine.stream(&part.identity());
            let version = stream
                .refresh()
                .await
                .map_err(|error| stream_error(&stream.identity.name, error))?;
            let tail = version.map_or(0, |version| version.doc.log.next_seq_num);
            part.next = part.start;
            part.end = part.end.max(tail);
        }

        let origin = self.context.engine.stream(&erasure.own().identity());
        let current = origin
            .refresh()
            .await
            .map_err(|error| stream_error(&origin.identity.name, error))?;
        if let Some(current) = current {
            let manifest = &current.doc;
            let has_part = parts
                .iter()
                .any(|part| part.incarnation() == manifest.header.incarnation);
            if manifest.header.is_live() && !has_part && !Form::of(manifest).has_copies() {
                parts.push(Part::new(&origin.identity, manifest));
            }
        }
        erasure.parts = parts;
        Ok(())
    }
}

async fn load(context: &Context, stream: &Identity) -> Result<Option<Arc<ManifestVersion>>> {
    context
        .engine
        .stream(stream)
        .reload()
        .await
        .map_err(|error| stream_error(&stream.name, error))
}

/// Loads the manifest of a name. Fails if a stream of this name has lost its manifest, because a
/// repair would bring its records back.
pub(super) async fn load_unless_lost(
    context: &Context,
    stream: &Identity,
) -> Result<Option<Arc<ManifestVersion>>> {
    let entries = catalog_entries(context.store(), stream).await?;
    let version = load(context, stream).await?;
    let current = version.as_ref().map(|found| &found.doc);
    let Some(lost) = LostStream::find_among(context.store(), stream, &entries, current).await?
    else {
        return Ok(version);
    };
    let name = &stream.name;
    let message = format!(
        "a stream named `{name}` has lost its manifest: run `leat repair`, and then erase in what it saves"
    );
    Err(Error::lost_stream(message, lost))
}
