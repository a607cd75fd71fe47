//! Decides how a group of batches is committed.
//!
//! A [`Route`] combines the policy for several writers ([`Contention`]) with whether this process owns the stream. Both
//! rest on the cached manifest, which may be outdated. A wrong route only costs time and requests, because each commit
//! checks again what is safe.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::engine::context::Context;
use crate::engine::inbox::{Contention, InboxUse, is_congested};
use crate::engine::journal::JournalWriter;
use crate::engine::versions::{JOURNAL_APPEND_BYTES_MAX, Start, Versions};

/// How a group is committed.
pub(crate) enum Route {
    /// This process owns the stream, so the known version is current. A small group goes into this journal.
    Owned(Arc<JournalWriter>),
    /// The group replaces the manifest.
    Direct(Start),
    /// The group replaces the manifest, together with the submissions of other processes.
    Combine(Start),
    /// The group goes into the inbox, and waits until some process commits it.
    Submit,
}

impl Route {
    /// The route of a group that has lost this many races.
    pub(crate) fn choose(versions: &Versions, contention: &Contention, conflicts: u32) -> Self {
        let Context { clock, options, .. } = &versions.shared.context;
        // Of several appends to a feed only one can succeed, so there is nothing to combine.
        let Some(known) = versions.known().filter(|known| !known.doc.is_feed()) else {
            return Self::with(InboxUse::None, versions, contention);
        };
        let conflicts_max = options.conflicts_before_inbox;
        let now_ms = clock.now_ms();
        let inbox_use = contention.inbox_use(&known.doc.inbox, conflicts, conflicts_max, now_ms);
        let route = Self::with(inbox_use, versions, contention);
        if !matches!(route, Self::Direct(_)) || contention.has_turn() {
            return route;
        }
        let is_marked =
            contention.heeds_marks() && is_congested(&known.doc, now_ms, versions.put_time());
        if is_marked || contention.must_not_overtake(&known.doc, now_ms) {
            return Self::Submit;
        }
        route
    }

    /// The route of a group that uses the inbox in this way.
    pub(crate) fn with(inbox_use: InboxUse, versions: &Versions, contention: &Contention) -> Self {
        let own_journal = versions.own_journal();
        // An owner learns from its next commit whether another process has taken the stream.
        let is_outdated_often = own_journal.is_none()
            && contention.refreshes_first(versions.shared.stale_share.load(Ordering::Relaxed));
        let start = if is_outdated_often {
            Start::Current
        } else {
            Start::Known
        };
        match inbox_use {
            InboxUse::None => own_journal.map_or(Self::Direct(start), Self::Owned),
            InboxUse::Combine => Self::Combine(start),
            InboxUse::Submit => Self::Submit,
        }
    }

    /// The version that the commit tries to replace first.
    pub(crate) fn start(&self) -> Start {
        match self {
            Self::Owned(_) => Start::Known,
            Self::Direct(start) | Self::Combine(start) => *start,
            Self::Submit => Start::Current,
        }
    }

    /// The journal that is likely to get a group of this size.
    pub(crate) fn into_journal(self, bytes: usize) -> Option<Arc<JournalWriter>> {
        match self {
            Self::Owned(journal) if bytes <= JOURNAL_APPEND_BYTES_MAX => Some(journal),
            _ => None,
        }
    }
}
