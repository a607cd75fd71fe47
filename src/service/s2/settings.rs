//! Resolves a stream's configuration from a request and the defaults of its basin (*pure*).
//!
//! Plain streams follow S2, where the retention is seven days unless somebody sets one. That default would silently
//! delete an event store. So the manifest remembers whether its retention was chosen, and the first event makes an
//! unchosen one infinite.

use crate::storage::format::manifest::Manifest;
use crate::types::config::{
    Patch, RetentionPolicy, StorageClass, StreamConfig, StreamConfigLayer, StreamConfigPatch,
};

/// The configuration of a stream, and whether somebody has chosen its retention.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Settings {
    pub(super) config: StreamConfig,
    has_default_retention: bool,
}

/// What a request gets for the settings that it does not name.
#[derive(Clone, Copy, Debug)]
pub(super) struct Defaults {
    pub(super) of_basin: StreamConfigLayer,
    pub(super) storage_class: StorageClass,
}

impl Settings {
    pub(super) fn of(stream: &Manifest) -> Self {
        Self {
            config: stream.config,
            has_default_retention: stream.header.has_default_retention(),
        }
    }

    pub(super) fn write_to(self, stream: &mut Manifest) {
        stream.config = self.config;
        stream
            .header
            .set_has_default_retention(self.has_default_retention);
    }

    /// The settings with which a stream takes its first event.
    pub(super) fn for_events(mut self) -> Self {
        if self.has_default_retention {
            self.config.retention_policy = RetentionPolicy::Infinite;
            self.has_default_retention = false;
        }
        self
    }

    fn with_retention_of(mut self, stream: &Manifest) -> Self {
        self.config.retention_policy = stream.config.retention_policy;
        self.has_default_retention = stream.header.has_default_retention();
        self
    }
}

impl Defaults {
    /// The settings of a new stream.
    pub(super) fn create(self, request: StreamConfigLayer) -> Settings {
        let named = request.merge(self.of_basin);
        let has_default_retention = named.retention_policy.is_none();
        Settings {
            config: named.resolve(self.storage_class),
            has_default_retention,
        }
    }

    /// The settings after a request that replaces them all. Unless the request names a retention, a chosen one stays, because
    /// a shorter one would delete records, and a longer one would bring expired records back. An unchosen one can only grow.
    pub(super) fn replace(self, stream: &Manifest, request: StreamConfigLayer) -> Settings {
        let settings = self.create(request);
        let default = settings.config.retention_policy;
        let would_shorten = default.is_shorter_than(stream.config.retention_policy);
        let is_chosen = !stream.header.has_default_retention();
        if request.retention_policy.is_none() && (is_chosen || would_shorten) {
            return settings.with_retention_of(stream);
        }
        settings
    }

    /// The settings after a request that changes some of them. The built-in retention of a stream of events is infinite.
    pub(super) fn patch(self, stream: &Manifest, patch: StreamConfigPatch) -> Settings {
        let settings = self.create(patch.apply(stream.config.into()));
        match patch.retention_policy {
            Patch::Keep => settings.with_retention_of(stream),
            Patch::Clear if stream.header.has_events() => settings.for_events(),
            Patch::Clear | Patch::Set(_) => settings,
        }
    }
}
