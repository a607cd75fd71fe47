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
    /// Notes where the feed ends when an erasure begins. Earlier streams with its name have all their copies before that (I-27).
    /// A later one keeps its copies, also if it is deleted before the erasure has ended.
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
                // The erasure must be stored, so that the repair of the feed finishes it.
                Err(Error::Storage { .. }) => {}
                added => added?,
            }
        }
        // Its search must wait for the stage of the feeds.
        for part in erasure.parts.iter_mut().skip(1) {
            part.end = part.start;
        }
        Ok(())
    }

    async fn feed_name(self, container: &ContainerName) -> Result<Option<StreamName>> {
        let header = self.feeds.load_header(container).await?;
        Ok(header.and_then(|header| Some(header.feed_link()?.config.name.clone())))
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
        advanced.and(stored.save(self.context.store()).await.map_err(Error::from))
    }

    /// Finds the records that are older than the request again, if a repair has changed what the positions of the origin mean.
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
        let tail = Eraser::first_arrived_after(&stream, &repaired.doc, erasure.started_ms).await;
        erasure.follow(
            &repaired.doc,
            tail.map_err(|error| stream_error(&origin.name, error))?,
        );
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
                Stage::Records => Box::pin(self.add_feeds(erasure))
                    .await
                    .map(|()| Stage::Feeds)?,
                Stage::Feeds => Box::pin(self.add_parked(erasure))
                    .await
                    .map(|()| Stage::Parked)?,
                Stage::Parked if erasure.is_cleaning => Box::pin(self.extend_parts(erasure))
                    .await
                    .map(|()| Stage::Chunks)?,
                Stage::Parked => {
                    (erasure.finished_ms, erasure.journals) = (Some(self.context.now_ms()), None);
                    Stage::Waiting
                }
                Stage::Chunks => Stage::Objects,
                Stage::Waiting | Stage::Objects | Stage::Clean => return Ok(()),
            };
            erasure.set_stage(next);
        }
    }

    async fn advance_part(
        self,
        erasure: &mut Erasure,
        index: usize,
        deadline: Deadline,
    ) -> Result<()> {
        let rule = Rule::new(
            erasure,
            erasure.parts.get(index).filter(|_| index > 0).cloned(),
        );
        let task = match (self.mode, erasure.stage()) {
            (Mode::Count, _) => Task::Count,
            (Mode::Erase, Stage::Chunks) => Task::DropRefused,
            (Mode::Erase, _) => Task::Erase,
        };
        let Some(part) = erasure.parts.get_mut(index) else {
            return Ok(());
        };
        let stream = self.context.engine.stream(&part.identity());
        let before = part.erased;
        let done = Eraser::new(&stream, &rule, task, part).run(deadline).await;
        // The objects that had these records need their time to go.
        erasure.is_cleaning &= part.erased == before;
        done.map_err(|error| stream_error(&stream.identity.name, error))
    }

    /// Adds the feed and the former feeds. A collection comes first, so that a collector with older records loses its race.
    async fn add_feeds(self, erasure: &mut Erasure) -> Result<()> {
        let origin = erasure.own().identity();
        let container = erasure.container();
        let request = ListRequest {
            prefix: former_feeds(),
            ..ListRequest::after(None)
        };
        let former = list_catalog(self.context, origin.container, &request)
            .await?
            .items;
        let mut names: Vec<_> = former.into_iter().map(|entry| entry.name).collect();
        if !erasure.origin.is_feed {
            let stream = self.context.engine.stream(&origin);
            stream
                .reload()
                .await
                .map_err(|error| stream_error(&origin.name, error))?;
            self.feeds.settle_in_feed(&stream).await?;
            names.extend(self.feed_name(&container).await?);
        }
        for name in names {
            self.add_copies(
                erasure,
                &Identity {
                    name,
                    ..origin.clone()
                },
            )
            .await?;
        }
        Ok(())
    }

    /// Adds the stream with parked events. It gets another fencing token first, so that no event that was read earlier is parked.
    async fn add_parked(self, erasure: &mut Erasure) -> Result<()> {
        let parked = Identity {
            name: parked_name(),
            ..erasure.own().identity()
        };
        let fence = |now: &Manifest| {
            let mut next =
                (self.mode == Mode::Erase && Form::of(now).has_copies()).then(|| now.next())?;
            next.log.fencing_token =
                FencingToken::new(ObjectId::fresh().to_string()).expect("an id is short enough");
            Some(next)
        };
        match self.context.engine.stream(&parked).update(fence).await {
            Ok(_) => self.add_copies(erasure, &parked).await,
            Err(engine::Error::NoStream) => load_unless_lost(self.context, &parked).await.map(drop),
            Err(error) => Err(stream_error(&parked.name, error)),
        }
    }

    /// Adds the part for a stream that may have copies, or renews it.
    async fn add_copies(self, erasure: &mut Erasure, identity: &Identity) -> Result<()> {
        let copies = load_unless_lost(self.context, identity).await?;
        let Some(copies) = copies.filter(|of| Form::of(&of.doc).has_copies()) else {
            return Ok(());
        };
        let mut part = Part::new(identity, &copies.doc);
        let own = erasure.own();
        // After a repair in this very moment, the erasure cannot tell the older records of the origin from the newer ones.
        let current = load(self.context, &own.identity())
            .await?
            .filter(|current| {
                current.doc.header.state != State::Tombstone && !erasure.must_follow(&current.doc)
            });
        part.current = current.map(|current| Current {
            shown_as: shown_as(&current.doc),
            is_origin: current.doc.header.incarnation == own.incarnation(),
        });
        match erasure
            .parts
            .iter_mut()
            .skip(1)
            .find(|known| known.incarnation() == part.incarnation())
        {
            Some(known) => {
                (part.earlier_end, part.erased) = (known.earlier_end, known.erased);
                // A later stream of this name may have copies before `earlier_end`, and keeps them after its deletion.
                part.current = known
                    .current
                    .take()
                    .filter(|of| !of.is_origin)
                    .or(part.current);
                *known = part;
            }
            None => {
                part.earlier_end = match erasure.finished_ms {
                    None => part.end,
                    // The erasure was in a feed, which a repair has made a former feed.
                    Some(_) if part.incarnation() == erasure.own().incarnation() => {
                        erasure.origin.tail
                    }
                    // A feed that began after the erasure has no copies of earlier streams.
                    Some(_) => 0,
                };
                erasure.parts.push(part);
            }
        }
        Ok(())
    }

    /// Lets each part cover all that its stream has now. A refused repeat of an append lies behind the erased record,
    /// or in a later stream of the same name. That stream gets a part, in which the rule selects no record.
    async fn extend_parts(self, erasure: &mut Erasure) -> Result<()> {
        let mut parts = erasure.parts.clone();
        for part in &mut parts {
            let stream = self.context.engine.stream(&part.identity());
            let version = stream
                .refresh()
                .await
                .map_err(|error| stream_error(&stream.identity.name, error))?;
            (part.next, part.end) = (
                part.start,
                part.end
                    .max(version.map_or(0, |of| of.doc.log.next_seq_num)),
            );
        }
        let origin = self.context.engine.stream(&erasure.own().identity());
        let current = origin
            .refresh()
            .await
            .map_err(|error| stream_error(&origin.identity.name, error))?;
        let later = current.filter(|of| {
            let is_known = parts
                .iter()
                .any(|part| part.incarnation() == of.doc.header.incarnation);
            of.doc.header.is_live() && !is_known && !Form::of(&of.doc).has_copies()
        });
        parts.extend(later.map(|later| Part::new(&origin.identity, &later.doc)));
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

/// Loads the manifest of a name. Fails if a stream of this name has lost its own, because a repair would bring its records back.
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
