//! The features and faults that a seed enables.
//!
//! Each seed leaves out about half of them. With all at once, some would hide others: a server that crashes often is never
//! idle for a month.

use std::ops::Range;
use std::time::Duration;

use leat::engine::{self, JournalOptions};
use leat::service;
use leat::storage::format::manifest_limits::ManifestLimits;
use leat::types::config::{RetentionPolicy, StorageClass};
use leat::types::encryption::Cipher;
use leat::types::feed::FeedConfig;
use leat::types::name::ContainerName;

use super::events::{EventHarm, EventJob};
use super::network::{ANSWER_LATE, APPLY_LATE, DELAY};
use super::subscriptions::SubscriptionJob;
use super::{DAY, HOUR, MINUTE, SECOND, durable, one_in, pick, subset};
use crate::fault::Fault;
use crate::helpers::cluster::{SMALL, basin};
use crate::helpers::journals::eager;

/// Largest error of a wall clock.
pub(super) const SKEW_MS_MAX: u64 = 2 * MINUTE;
/// Largest error that the clocks of all machines share. Sweepers still work with it.
pub(super) const SHARED_SKEW_MS_MAX: u64 = 10 * SECOND;
/// Largest error of an age, which is the difference between two clocks. Includes the delays of trims and of retention.
pub(super) const AGE_ERROR_MS_MAX: u64 = 4 * SKEW_MS_MAX + MINUTE;
/// Retentions with three different data classes.
pub(super) const RETENTIONS: [RetentionPolicy; 3] = [
    RetentionPolicy::Age(86_400),
    RetentionPolicy::Age(20 * 86_400),
    RetentionPolicy::Infinite,
];

#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Role {
    Server,
    /// Writes no journal, and is frozen during pauses.
    Function,
    /// Sweeps once, without faults.
    Sweeper,
}

/// A name, and the settings of every stream that is created under it.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Kind {
    S2(RetentionPolicy),
    Durable { is_json: bool, idle_ms: Option<u64> },
}

impl Kind {
    pub(super) fn is_durable(self) -> bool {
        matches!(self, Self::Durable { .. })
    }

    pub(super) fn container(self) -> ContainerName {
        if self.is_durable() {
            ContainerName::Bucket(durable::bucket())
        } else {
            ContainerName::Basin(basin())
        }
    }

    pub(super) fn idle_ms(self) -> Option<u64> {
        match self {
            Self::Durable { idle_ms, .. } => idle_ms,
            Self::S2(_) => None,
        }
    }
}

/// What clients do. Of two meanings, the first is for S2 streams and the second for Durable Streams.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Action {
    Append,
    AppendAtTail,
    SessionOrProducer,
    /// A session has dozens of batches in flight. Only for S2 streams.
    LongSession,
    /// A producer has several requests in flight, which reach any processes in any order. Only for Durable Streams.
    Pipeline,
    FenceOrWriterSeq,
    TrimOrSnapshot,
    ConfigureOrFork,
    Close,
    CheckTail,
    Read,
    Follow,
    /// Follows a stream for so long that its poller gets hints.
    FollowLong,
    Create,
    Delete,
    DeleteContainer,
    EnableFeed,
    ReplaceFeed,
    ReadFeed,
    FollowFeed,
    Protect,
    /// Sends records that were just acknowledged again, with a condition that fails, beside another append.
    Resend,
    EraseTag,
    ErasePositions,
    DeleteAndErase,
    /// This and the next action are for the first stream.
    Events(EventJob),
    Subscriptions(SubscriptionJob),
}

/// What happens to a process or to the store, and what an operator does in a process.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Incident {
    Crash,
    Restart,
    Freeze,
    /// It cannot reach the store, or only the express store.
    CutOff,
    /// It cannot reach the weak keys.
    PartlyCutOff,
    /// Its requests for the weak keys wait for some seconds.
    Congestion,
    /// Its requests for the weak keys are executed, and their responses arrive together after some seconds.
    HeldResponses,
    /// The store refuses its writes, as it would after a change of the permissions.
    RefusedWrites,
    ClockStep,
    Sweep,
    /// A client does this.
    Act(Action),
    Backup,
    Prune,
    Verify,
    Repair,
    Restore,
    /// An object of the store vanishes or flips a bit.
    HarmStore,
    LoseManifest,
    /// A manifest vanishes. An erasure and a repair may follow at once.
    LoseAndRepair,
    /// Between two backups, a stream is erased whose copies may have left the store.
    EraseBetweenBackups,
    /// The first stream is trimmed by mistake, and the operator undoes that.
    TrimAndUntrim,
    /// The first stream is deleted by mistake, and the operator restores it.
    DeleteAndRestore,
    HarmBackup,
    /// The operator cannot reach the express store or the backup for a while, and may not know it.
    Unmount,
    HarmEvents(EventHarm),
}

/// What happens between the first two bursts.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum FirstPause {
    Usual,
    /// The shortest retention passes without a sweep.
    WithoutSweeps,
    /// The shortest retention passes, and sweeps remove what has expired.
    UntilRemoval,
    /// It ends a moment before the lifetime of a stream does.
    UntilExpiry,
}

#[derive(Debug)]
pub(super) struct Plan {
    pub(super) roles: Vec<Role>,
    pub(super) streams: Vec<Kind>,
    /// So many of the last streams get one append and no other call.
    pub(super) idle_streams: usize,
    /// Whether appends and reads create S2 streams, and creations create the bucket.
    pub(super) creates_on_use: bool,
    pub(super) cipher: Option<Cipher>,
    /// Settings of the feeds of the basin and the bucket, if they get any.
    pub(super) feed: Option<FeedConfig>,
    /// Time by which the clocks of all machines are ahead of the store when they start.
    pub(super) skew_ms: i64,
    pub(super) has_express_store: bool,
    pub(super) has_small_manifests: bool,
    /// Whether small manifests still have so many refs that their chunks are merged.
    pub(super) has_many_refs: bool,
    /// Whether chunks are so small that a session fills a write window. Each burst then begins with a long session.
    pub(super) has_pipelining: bool,
    /// Whether servers have addresses, and followers ask them for hints.
    pub(super) has_hints: bool,
    /// Whether the timers lie in two streams, and their subscription follows the feed.
    pub(super) has_feed_timers: bool,
    pub(super) has_caches: bool,
    /// Whether the seed checks how long chunks stay. Its sweeps then search for orphans as seldom as in production.
    pub(super) checks_remains: bool,
    pub(super) conflicts_before_inbox: u32,
    pub(super) journal: Option<JournalOptions>,
    /// Frequent actions occur several times.
    pub(super) actions: Vec<Action>,
    pub(super) record_sizes: &'static [u32],
    /// One of so many appends goes to any process, the others to the first.
    pub(super) appends_per_stray: u32,
    /// Whether each call goes to an idle process instead, if there is one, as on Lambda.
    pub(super) prefers_idle_processes: bool,
    /// Whether every third process takes no submission for a later epoch while there are faults, like release 0.3.0.
    pub(super) hides_early_submissions: bool,
    /// One of so many calls chooses its stream anew, and the others stay with the last one.
    pub(super) calls_per_choice: u32,
    /// Number of different tags.
    pub(super) tags: u8,
    pub(super) bursts: Range<u32>,
    /// Whether the first burst has only appends, and no incidents.
    pub(super) begins_with_appends: bool,
    /// Upper bounds for the pause after a burst.
    pub(super) pauses_ms: &'static [u64],
    /// Number of calls in a burst.
    pub(super) calls: Range<u32>,
    /// Longest time between two calls of a burst.
    pub(super) gap_ms_max: u64,
    /// Whether clients sometimes stop waiting.
    pub(super) cancels: bool,
    /// Whether each read goes to a new, congested process, and all other calls go where the appends do.
    pub(super) has_cold_readers: bool,
    pub(super) incidents: Vec<Incident>,
    pub(super) calls_per_incident: u32,
    /// Durations of incidents, if they should not vary from milliseconds to many seconds.
    pub(super) incident_ms: Option<Range<u64>>,
    pub(super) first_pause: FirstPause,
    /// What happens to one process when the second burst begins.
    pub(super) opening: Vec<Incident>,
    /// What happens after the last burst, with a moment or some seconds before each step.
    pub(super) closing: Vec<Incident>,
    pub(super) faults: Vec<Fault>,
    pub(super) requests_per_fault: u32,
    /// Requests for keys that contain this text have more faults.
    pub(super) weak_keys: &'static str,
}

impl Plan {
    pub(super) fn random() -> Self {
        let plan = Self::mixed();
        match fastrand::u32(..8) {
            0 => plan.with_short_lives(),
            1 | 2 => plan.with_many_streams(),
            3 => plan.with_two_journals(),
            _ => plan,
        }
    }

    /// The same with feeds. They are enabled before the first call, between calls, or after the last one.
    pub(super) fn with_feeds(mut self) -> Self {
        use Action::*;
        let retention_policy = Some(if one_in(4) {
            RETENTIONS[0]
        } else {
            RetentionPolicy::Infinite
        });
        let bodies = !one_in(6);
        let history = one_in(2);
        self.feed = Some(FeedConfig {
            bodies,
            history: Some(history),
            retention_policy,
            ..FeedConfig::default()
        });
        self.actions.extend(pick(&[
            &[][..],
            &[],
            &[EnableFeed],
            &[EnableFeed, ReplaceFeed],
        ]));
        self.actions
            .extend([ReadFeed, ReadFeed, FollowFeed].repeat(pick(&[0, 1, 1, 2, 3])));
        if one_in(2) {
            // With a wrong clock, little is promised about the order.
            self.incidents
                .retain(|incident| *incident != Incident::ClockStep);
        }
        if one_in(3) {
            let max_ms = pick(&[4 * SECOND, SHARED_SKEW_MS_MAX]) as i64;
            self.skew_ms = fastrand::i64(-max_ms..max_ms);
        }
        if one_in(3) && !self.has_cold_readers {
            self.weak_keys = pick(&["feed-markers/", "feed-markers/", "feeds/", "manifest/"]);
        }
        self
    }

    /// Appends create so many streams that most stay short, and have no due marker.
    fn with_many_streams(self) -> Self {
        let streams = vec![Kind::S2(RetentionPolicy::Infinite); pick(&[6, 20])];
        Self {
            streams,
            creates_on_use: true,
            has_express_store: self.has_express_store && one_in(3),
            ..self
        }
    }

    /// A server gets appends for so many seconds in a row that it moves streams to a second journal.
    fn with_two_journals(mut self) -> Self {
        self.roles[0] = Role::Server;
        self.actions.extend([Action::Append; 20]);
        Self {
            journal: Some(JournalOptions {
                interval: JournalOptions::default().interval,
                ..eager()
            }),
            creates_on_use: true,
            record_sizes: &[0, 20, 20, 100],
            appends_per_stray: pick(&[5, 30]),
            calls: 50..90,
            gap_ms_max: 200,
            calls_per_incident: 30,
            ..self
        }
    }

    /// Streams and servers are replaced so often that one slow call can outlive both.
    fn with_short_lives(mut self) -> Self {
        use {Action::*, Incident::*};
        self.streams.truncate(1);
        Self {
            roles: vec![
                Role::Server,
                Role::Function,
                pick(&[Role::Server, Role::Function]),
            ],
            creates_on_use: true,
            conflicts_before_inbox: 2,
            journal: Some(eager()),
            actions: [vec![Append; 7], vec![Read; 3], vec![Delete]].concat(),
            record_sizes: &[0, 20],
            appends_per_stray: 100,
            gap_ms_max: 150,
            incidents: vec![Restart],
            calls_per_incident: 8,
            has_cold_readers: true,
            requests_per_fault: 300,
            weak_keys: "journal/",
            ..self
        }
    }

    pub(super) fn mixed() -> Self {
        use {Action::*, Incident::*};
        let durable_percent = pick(&[0, 0, 50, 100]);
        let is_json = !one_in(3);
        let kind = |_| match fastrand::u32(..100) < durable_percent {
            true => Kind::Durable {
                is_json,
                idle_ms: one_in(4).then(|| pick(&[2 * HOUR, 3 * DAY])),
            },
            false => Kind::S2(if one_in(2) {
                RetentionPolicy::Infinite
            } else {
                pick(&RETENTIONS)
            }),
        };
        let frequent = subset(&[
            AppendAtTail,
            SessionOrProducer,
            FenceOrWriterSeq,
            ConfigureOrFork,
            Read,
        ]);
        let rare = subset(&[
            TrimOrSnapshot,
            Close,
            Follow,
            Create,
            Delete,
            Delete,
            DeleteContainer,
        ]);
        let role = |n| {
            if one_in(if n == 0 { 8 } else { 3 }) {
                Role::Function
            } else {
                Role::Server
            }
        };
        let usual = JournalOptions::default();
        // Without an interval, entries seldom repeat earlier commits.
        let merging = JournalOptions {
            interval: Duration::from_millis(1),
            ..eager()
        };
        let always = JournalOptions {
            appends_min: 0,
            streams_min: 0,
            ..usual.clone()
        };
        let cut_off = pick(&[CutOff, CutOff, PartlyCutOff]);
        let delay = pick(&[Congestion, HeldResponses]);
        let faults = [
            Fault::Unavailable,
            Fault::DropAfterApply,
            DELAY,
            ANSWER_LATE,
            APPLY_LATE,
            Fault::Conflict,
            Fault::SentTwice,
        ];
        Self {
            roles: (0..pick(&[2, 2, 3, 4])).map(role).collect(),
            streams: (0..pick(&[1, 2, 2, 3, 4])).map(kind).collect(),
            idle_streams: 0,
            creates_on_use: one_in(2),
            cipher: one_in(8).then(|| pick(&[Cipher::Aegis256, Cipher::Aes256Gcm])),
            feed: None,
            skew_ms: 0,
            has_express_store: one_in(3),
            has_small_manifests: !one_in(3),
            has_many_refs: false,
            has_pipelining: false,
            has_hints: false,
            has_feed_timers: false,
            has_caches: !one_in(8),
            checks_remains: false,
            conflicts_before_inbox: pick(&[0, 1, 2, 2, 2, 2]),
            journal: pick(&[
                None,
                Some(usual),
                Some(always),
                Some(merging),
                Some(eager()),
            ]),
            actions: [
                vec![Append; 10],
                vec![CheckTail, Read],
                frequent.repeat(2),
                rare,
            ]
            .concat(),
            record_sizes: pick(&[
                &[0, 20][..],
                &[0, 20, 20, 100, 100, 400, 5_000],
                &[300, 1_200],
            ]),
            appends_per_stray: pick(&[1, 5, 30]),
            prefers_idle_processes: false,
            hides_early_submissions: false,
            calls_per_choice: 1,
            tags: 5,
            bursts: 2..4,
            begins_with_appends: false,
            pauses_ms: &[20 * SECOND, 5 * MINUTE, 5 * HOUR, 5 * DAY, 100 * DAY],
            calls: 8..40,
            gap_ms_max: pick(&[30, 150, 150, 600]),
            cancels: one_in(4),
            has_cold_readers: false,
            incidents: subset(&[
                Crash, Restart, Freeze, cut_off, delay, ClockStep, Sweep, Backup,
            ]),
            calls_per_incident: pick(&[3, 10, 20]),
            incident_ms: None,
            first_pause: FirstPause::Usual,
            opening: Vec::new(),
            closing: Vec::new(),
            faults: if one_in(5) {
                Vec::new()
            } else {
                subset(&faults)
            },
            requests_per_fault: pick(&[15, 50, 300]),
            weak_keys: pick(&[
                "manifest/",
                "journal/",
                "journal/",
                "data/",
                "inbox/",
                "due/",
                "catalog/",
            ]),
        }
    }

    /// Whether reads create S2 streams. Not with feeds, where a reader that comes too early would take the name, nor if
    /// the simulation itself reads them between two steps.
    pub(super) fn creates_on_read(&self) -> bool {
        self.creates_on_use && self.feed.is_none() && !self.has_events() && !self.has_damage()
    }

    pub(super) fn busy_streams(&self) -> Range<usize> {
        0..self.streams.len() - self.idle_streams
    }

    pub(super) fn has_events(&self) -> bool {
        self.actions
            .iter()
            .any(|action| matches!(action, Action::Events(_)))
    }

    pub(super) fn has_subscriptions(&self) -> bool {
        self.actions
            .iter()
            .any(|action| matches!(action, Action::Subscriptions(_)))
    }

    pub(super) fn erases(&self) -> bool {
        self.actions.contains(&Action::ErasePositions)
            || self.has(Incident::Act(Action::EraseTag))
            || self.has(Incident::Act(Action::DeleteAndErase))
    }

    /// Whether an S2 stream has a finite retention, or can get one.
    pub(super) fn may_expire(&self, stream: usize) -> bool {
        self.streams[stream] != Kind::S2(RetentionPolicy::Infinite)
            || self.actions.contains(&Action::ConfigureOrFork)
    }

    pub(super) fn has_damage(&self) -> bool {
        self.has(Incident::Repair)
    }

    fn has(&self, incident: Incident) -> bool {
        let lists = [&self.incidents, &self.opening, &self.closing];
        lists.iter().any(|list| list.contains(&incident))
    }

    pub(super) fn has_only_failing_receivers(&self) -> bool {
        self.faults.is_empty()
            && self.incidents.is_empty()
            && !self.cancels
            && !self.has_cold_readers
    }

    /// Whether the records of S2 streams have a type, tags and an id.
    pub(super) fn has_terms(&self) -> bool {
        self.has_events() || self.has_subscriptions() || self.erases()
    }

    /// Whether every request is answered in the usual time.
    pub(super) fn is_reliable(&self) -> bool {
        use Incident::*;
        let delays = |incident| {
            matches!(
                incident,
                &(Freeze | CutOff | PartlyCutOff | Congestion | HeldResponses | RefusedWrites)
            )
        };
        self.faults.is_empty()
            && !self.has_cold_readers
            && !self.incidents.iter().chain(&self.opening).any(delays)
    }

    /// Settings of a process. All time limits are those of production.
    pub(super) fn options(&self, role: Role) -> service::Options {
        let cache_bytes_max = if self.has_caches { 64 * 1024 * 1024 } else { 0 };
        let small = if self.has_many_refs {
            ManifestLimits {
                refs_max: 64,
                page_refs_max: 64,
                ..SMALL
            }
        } else {
            SMALL
        };
        let engine = engine::Options {
            has_express_store: self.has_express_store,
            manifest_limits: if self.has_small_manifests {
                small
            } else {
                Default::default()
            },
            conflicts_before_inbox: self.conflicts_before_inbox,
            journal: self.journal.clone().filter(|_| role == Role::Server),
            streams_bytes_max: cache_bytes_max,
            cache_bytes_max,
            ..engine::Options::default()
        };
        let default_storage_class = if self.has_express_store {
            StorageClass::Express
        } else {
            StorageClass::Standard
        };
        service::Options {
            default_storage_class,
            engine,
            ..service::Options::default()
        }
    }
}

pub(super) fn millis(ms: u64) -> Duration {
    Duration::from_millis(ms)
}
