//! The interface below the library's streams of events, with the service and HTTP as its two sides.
//!
//! Models, commands, read models and handlers reach their stream only through a [`Backend`], so their rules exist once.
//! Calls that only an open store can serve, such as those for plain records, begin with [`Backend::leat`].

mod failure;
mod pages;
mod setup;

use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, pending};

pub(super) use failure::error_of;
pub(super) use pages::PageReader;

use crate::client::{Address, Connection, Redirects, RemoteReader, RemoteStream, set_up_feed};
use crate::library::backend::setup::Setup;
use crate::library::copies::restore_timestamp;
use crate::library::error::{Error, Result};
use crate::library::event_error::EventResult;
use crate::library::{Leat, Process, invalid};
use crate::runtime::priority::Priority;
use crate::service::subscriptions::PublishedKey;
use crate::service::{Service, s2::StreamRef};
use crate::types::erasure::{Erase, Erased};
use crate::types::error::describe;
use crate::types::event::{
    Appended, AppendedBatch, Condition, EventPage, EventRead, IndexStatus, NewEvent,
};
use crate::types::state::{Fold, SavedState};

/// Where the calls of a stream go.
#[derive(Clone, Debug)]
pub(super) enum Backend {
    /// The service in this process, which has the store.
    Embedded(Leat),
    /// A server or function. It is bound to the stream that each call names as its `target`.
    Remote(Arc<RemoteStream>),
}

/// Checks the URL and the token that a program has given. No error repeats them.
pub(super) fn connection_to(url: &str, token: Option<&str>) -> Result<Connection> {
    let address = Address::parse(url)
        .ok_or_else(|| Error::Invalid(format!("the URL of Leat must be {}", Address::FORM)))?;
    let token = token.map(str::trim).filter(|token| !token.is_empty());
    if token.is_some_and(|token| !token.bytes().all(|byte| byte.is_ascii_graphic())) {
        let why = "the token must consist of visible ASCII characters, without spaces";
        return Err(Error::Invalid(why.to_owned()));
    }
    Connection::new(address, token.map(str::to_owned), Redirects::Safe).map_err(|error| {
        Error::Invalid(format!(
            "cannot set up the HTTP client: {}",
            describe(&error)
        ))
    })
}

impl Backend {
    /// The open store, for a `call` that cannot work without one.
    pub(super) fn leat(&self, call: &str) -> Result<&Leat> {
        match self {
            Self::Embedded(leat) => Ok(leat),
            Self::Remote(_) => Err(needs_store(call)),
        }
    }

    /// Like [`Self::leat`], but also fails if the store is closed.
    pub(super) fn service(&self, call: &str) -> Result<&Service> {
        self.leat(call)?.open_service()
    }

    pub(super) fn now_ms(&self) -> u64 {
        match self {
            Self::Embedded(leat) => leat.now_ms(),
            Self::Remote(remote) => remote.now_ms(),
        }
    }

    /// Whether a read with a `max_age` can use a cached version of the stream. A remote read is always a request for the
    /// current one.
    pub(super) fn has_cached_reads(&self) -> bool {
        matches!(self, Self::Embedded(_))
    }

    /// Whether the program has closed its store. A remote stream is never closed.
    pub(super) fn is_closed(&self) -> bool {
        matches!(self, Self::Embedded(leat) if *leat.draining().borrow())
    }

    /// Completes when [`Self::is_closed`] becomes true.
    pub(super) fn closed(&self) -> BoxFuture<'static, ()> {
        let Self::Embedded(leat) = self else {
            return pending().boxed();
        };
        let mut draining = leat.draining().subscribe();
        Box::pin(async move {
            let _ = draining.wait_for(|is_draining| *is_draining).await;
        })
    }

    /// Wakes the delivery function for the appends of this process, or in a test lets the feed collect them. A server
    /// needs neither.
    pub(super) async fn announce_appends(&self, target: &StreamRef) {
        if let Self::Embedded(leat) = self {
            if leat.0.process == Process::Test {
                collect_feed(leat.service(), target).boxed().await;
            }
            leat.announce_appends().await;
        }
    }

    /// Creates the basin and the stream with infinite retention, and leaves existing ones as they are. Returns the age in
    /// seconds at which the stream deletes events.
    pub(super) async fn set_up(&self, target: &StreamRef) -> EventResult<Option<u64>> {
        match self {
            Self::Embedded(leat) => {
                let service = leat.open_service()?;
                Ok(Setup { service, target }.create_basin_and_stream().await?)
            }
            Self::Remote(remote) => remote.set_up().boxed().await.map_err(error_of(remote)),
        }
    }

    /// Creates the basin and its indexed feed, as far as they are missing.
    pub(super) async fn set_up_feed(&self, target: &StreamRef) -> EventResult<()> {
        match self {
            Self::Embedded(leat) => {
                let service = leat.open_service()?;
                set_up_feed(&Setup { service, target }, &target.basin).await
            }
            Self::Remote(remote) => remote.set_up_feed().boxed().await.map_err(error_of(remote)),
        }
    }

    /// Asks whether the stream is the feed of its basin, which its name alone does not tell.
    pub(super) async fn is_feed(&self, target: &StreamRef) -> EventResult<bool> {
        match self {
            Self::Embedded(leat) => {
                let service = leat.open_service()?;
                let feed = Setup { service, target }.find_feed().await?;
                Ok(feed.is_some_and(|feed| feed.name == target.name.as_str()))
            }
            Self::Remote(remote) => remote.is_feed().boxed().await.map_err(error_of(remote)),
        }
    }

    pub(super) async fn append(
        &self,
        target: &StreamRef,
        events: Vec<NewEvent>,
        condition: Option<Condition>,
    ) -> EventResult<Appended> {
        match self {
            Self::Embedded(leat) => {
                let service = leat.open_service()?;
                let append = service
                    .events()
                    .append_events(target, events, condition)
                    .boxed();
                Ok(Priority::inherit(append).await.map_err(Error::from)??)
            }
            Self::Remote(remote) => {
                let appended = remote.append(events, condition).boxed().await;
                appended.map_err(error_of(remote))
            }
        }
    }

    pub(super) async fn append_skipping_stored(
        &self,
        target: &StreamRef,
        events: Vec<NewEvent>,
    ) -> EventResult<AppendedBatch> {
        match self {
            Self::Embedded(leat) => {
                let service = leat.open_service()?;
                let append = service
                    .events()
                    .append_new_among(target, events, None)
                    .boxed();
                Ok(Priority::inherit(append).await.map_err(Error::from)??)
            }
            Self::Remote(remote) => {
                let batch = remote.append_skipping_stored(&events).boxed().await;
                batch.map_err(error_of(remote))
            }
        }
    }

    pub(super) async fn open_reader(
        &self,
        target: &StreamRef,
        read: EventRead,
    ) -> EventResult<PageReader> {
        match self {
            Self::Embedded(leat) => {
                PageReader::of_service(leat.open_service()?, target, read).await
            }
            Self::Remote(remote) => {
                let reader = RemoteReader::new(remote.clone(), read).map_err(invalid)?;
                Ok(PageReader::Remote(Box::new(reader)))
            }
        }
    }

    /// Fetches the first pages of several forward reads together, if that saves round trips. The caller runs each read
    /// that gets `None` itself.
    pub(super) async fn first_pages(
        &self,
        reads: &[EventRead],
    ) -> EventResult<Vec<Option<EventPage>>> {
        match self {
            Self::Embedded(_) => Ok(vec![None; reads.len()]),
            Self::Remote(remote) => {
                let pages = remote.first_pages(reads).boxed().await;
                let mut pages = pages.map_err(error_of(remote))?;
                for page in pages.iter_mut().flatten() {
                    page.events.iter_mut().for_each(restore_timestamp);
                }
                Ok(pages)
            }
        }
    }

    /// Saves a state. A declined save is no error: it means that the events have changed, which the next read notices.
    pub(super) async fn save_state(
        &self,
        target: &StreamRef,
        fold: Fold<'_>,
        state: SavedState,
    ) -> EventResult<()> {
        match self {
            Self::Embedded(leat) => {
                let states = leat.open_service()?.events().states();
                let _declined = states.save(target, fold, state).boxed().await?;
                Ok(())
            }
            Self::Remote(remote) => {
                let saved = remote.save_state(fold, &state).boxed().await;
                saved.map_err(error_of(remote))
            }
        }
    }

    pub(super) async fn drop_states(&self, target: &StreamRef) -> EventResult<()> {
        match self {
            Self::Embedded(leat) => {
                let states = leat.open_service()?.events().states();
                Ok(states.drop_all(target).boxed().await?)
            }
            Self::Remote(remote) => remote.drop_states().boxed().await.map_err(error_of(remote)),
        }
    }

    /// Begins or continues an erasure.
    pub(super) async fn erase(&self, target: &StreamRef, request: &Erase) -> EventResult<Erased> {
        match self {
            Self::Embedded(leat) => {
                let basin = (&target.basin).into();
                let erasures = leat.open_service()?.erasures();
                let erase = erasures
                    .erase_records(&basin, &target.name, request)
                    .boxed();
                Ok(Priority::inherit(erase).await?)
            }
            Self::Remote(remote) => remote
                .erase(request)
                .boxed()
                .await
                .map_err(error_of(remote)),
        }
    }

    pub(super) async fn build_index(&self, target: &StreamRef) -> EventResult<IndexStatus> {
        match self {
            Self::Embedded(leat) => {
                let events = leat.open_service()?.events();
                Ok(events.build_index(target).boxed().await?)
            }
            Self::Remote(remote) => remote.build_index().boxed().await.map_err(error_of(remote)),
        }
    }

    /// Loads the public keys with which Leat signs webhooks. The error is a text for the log.
    pub(super) async fn webhook_keys(&self) -> std::result::Result<Vec<PublishedKey>, String> {
        match self {
            Self::Embedded(leat) => {
                let listed = leat.service().subscriptions().listed_keys().await;
                listed.map_err(|error| describe(&error))
            }
            Self::Remote(remote) => match remote.webhook_keys().boxed().await {
                Ok(keys) => Ok(keys.into_iter().map(PublishedKey::from).collect()),
                Err(failure) => Err(failure.to_string()),
            },
        }
    }
}

/// Copies the new changes of a basin into its feed, if it has one. A feed orders the changes of different streams by their
/// times, which are equal while a test clock stands still. So only a collection after each append keeps their order.
async fn collect_feed(service: &Service, target: &StreamRef) {
    let basin = (&target.basin).into();
    // A failure does not concern the append, and the next read of the feed reports it.
    if let Ok(Some(feed)) = service.feeds().open_feed(&basin).boxed().await {
        let _ = service.feeds().catch_up(&feed).boxed().await;
    }
}

/// The error of a remote stream for a call that it cannot serve.
pub(super) fn needs_store(call: &str) -> Error {
    Error::Invalid(format!(
        "`{call}` needs the store itself, but this stream is connected over HTTP, which serves only events and webhooks: \
         open the store with `Leat::open` for this call"
    ))
}
