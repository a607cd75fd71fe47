//! The reports of `leat inspect` about a store, a basin or bucket, and a stream.
//!
//! Each report can be formatted as text for people and serialized as JSON for programs, which rely on the field names.
//! The figures come from manifests alone, so they do not prove that the chunks exist. `--verify` checks that.

use std::{collections::HashMap, fmt};

use serde::Serialize;

use crate::cli::inspect::durable::DurableReport;
use crate::cli::inspect::erasure_list::ErasureListReport;
use crate::cli::inspect::erasures::ErasuresReport;
use crate::cli::inspect::text::{quoted, write_property, write_table};
use crate::storage::cas::header::{Document, State};
use crate::storage::format::index::{Ref, Target};
use crate::storage::format::{manifest::Manifest, store_record::StoreRecord};
use crate::storage::key;
use crate::types::display::{count, duration, size};
use crate::types::encryption::Cipher;
use crate::types::name::{ContainerName, StreamName};
use crate::types::time::rfc3339;

/// Store with its basins and buckets.
#[derive(Debug, Serialize)]
pub struct StoreReport {
    /// Store id.
    pub(crate) id: String,
    /// Time of creation.
    pub(crate) created_at: String,
    /// Time at which the store last passed the consistency probe.
    pub(crate) probed_at: Option<String>,
    /// Endpoint of that probe.
    pub(crate) probed_endpoint: Option<String>,
    /// URL of the express store.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) express_store: Option<String>,
    /// Basins, including deleted ones.
    pub(crate) basins: Vec<ContainerSummary>,
    /// Buckets of Durable Streams, including deleted ones.
    pub(crate) buckets: Vec<ContainerSummary>,
    /// Journals of servers, which have the newest records of some streams.
    pub journals: Vec<JournalReport>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) settings: Vec<Settings>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) erasures: Option<ErasuresReport>,
}

/// Journal of a server.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct JournalReport {
    /// The journal's id.
    pub(crate) id: String,
    /// `open` or `ended`.
    pub state: &'static str,
    /// Number of entries that were written.
    pub entries: u64,
    /// Time of the last entry.
    pub(crate) last_entry_at: String,
    /// The URL of the journal's owner, if it advertises one and the journal is open.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) address: Option<String>,
}

/// Basin or bucket in a [`StoreReport`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ContainerSummary {
    /// The name of the basin or bucket.
    pub(crate) name: String,
    /// `live`, `deleting`, `deleted` or `damaged`.
    pub(crate) state: &'static str,
    /// Time of creation; `unknown` if the record of the basin or bucket is damaged.
    pub(crate) created_at: String,
}

/// The protection and the default retention of a basin or bucket.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Settings {
    pub(crate) kind: &'static str,
    pub(crate) name: String,
    pub(crate) protected: bool,
    /// Retention of new streams; `None` if their records are kept until trimmed.
    pub(crate) retention_secs: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(super) struct IndexReport {
    stream: String,
    id: String,
    /// `building` until a sweep has indexed the older records, then `ready`.
    state: &'static str,
    /// Number of saved states. Only the report on one stream has it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) saved_states: Option<usize>,
    /// The erased positions. Only the report on one stream has them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) erasure_list: Option<ErasureListReport>,
}

impl IndexReport {
    /// Builds the report, or returns `None` if the stream has no event index.
    pub(super) fn new(name: &StreamName, manifest: &Manifest) -> Option<Self> {
        let index = manifest.header.event_index()?;
        let state = if index.is_incomplete {
            "building"
        } else {
            "ready"
        };
        Some(Self {
            stream: name.to_string(),
            id: index.id.to_string(),
            state,
            saved_states: None,
            erasure_list: None,
        })
    }
}

/// Basin or bucket with its streams.
#[derive(Debug, Serialize)]
pub struct ContainerReport {
    /// `basin` or `bucket`.
    pub(crate) kind: &'static str,
    /// Name, state and time of creation.
    #[serde(flatten)]
    pub(crate) summary: ContainerSummary,
    /// Streams in the order of their names, without their objects.
    pub streams: Vec<StreamReport>,
    /// Names of the streams whose manifest is damaged.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) damaged_streams: Vec<String>,
    /// A list, as in the JSON of a [`StoreReport`].
    pub(super) settings: [Settings; 1],
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) event_indexes: Vec<IndexReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) erasures: Option<ErasuresReport>,
}

/// Stream, according to its manifest.
#[derive(Debug, Serialize)]
pub struct StreamReport {
    /// The stream's name.
    pub name: String,
    /// `live` or `deleted`.
    pub(crate) state: &'static str,
    /// Time of creation.
    pub(crate) created_at: String,
    /// Time of the last append.
    pub(crate) last_append_at: Option<String>,
    /// Sequence number of the first record that was not trimmed.
    pub(crate) first_seq_num: u64,
    /// Sequence number of the next record.
    pub(crate) next_seq_num: u64,
    /// Metered bytes of the stored records.
    pub(crate) metered_bytes: u64,
    /// `standard` or `express`.
    pub(crate) storage_class: &'static str,
    /// Age at which records are deleted; `None` if they are kept until trimmed.
    pub(crate) retention_secs: Option<u64>,
    /// Cipher of the records, if they are encrypted.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) cipher: Option<Cipher>,
    /// Current fencing token.
    pub(crate) fencing_token: String,
    /// Properties that only Durable Streams have.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) durable: Option<DurableReport>,
    /// Incarnation. A stream that is deleted and created again gets a new one.
    pub(crate) incarnation: String,
    /// Number of commits to the manifest, including those of earlier incarnations.
    pub(crate) version: u64,
    /// Size of the manifest.
    pub(crate) manifest_bytes: usize,
    /// Records stored in the manifest, or in the journal.
    pub(crate) inline_records: u64,
    /// Journal that has the newest records.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) journal: Option<String>,
    /// Small chunks with records below this sequence number are merged.
    pub(crate) merged_to: u64,
    /// First and last sequence number of chunks that must be copied to a data class with a longer lifetime.
    pub(crate) copies_pending: Option<(u64, u64)>,
    /// Time from which the sweeper processes the stream.
    pub(crate) next_sweep_at: Option<String>,
    /// Chunks and index pages that the manifest refers to, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) objects: Vec<ObjectReport>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(super) event_indexes: Vec<IndexReport>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) erasures: Option<ErasuresReport>,
}

/// Chunk or index page of a stream.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct ObjectReport {
    /// `chunk` or `page`.
    pub(crate) kind: &'static str,
    /// Sequence number of the first record.
    pub(crate) first_seq_num: u64,
    /// Number of records, for a page including all pages below it.
    pub(crate) records: u64,
    /// Metered size of the records in or below this object.
    pub(crate) metered_bytes: u64,
    /// Time at which the last record arrived.
    pub(crate) last_append_at: String,
    /// Key in the store.
    pub(crate) key: String,
}

impl StoreReport {
    pub(crate) fn new(
        record: &StoreRecord,
        basins: Vec<ContainerSummary>,
        buckets: Vec<ContainerSummary>,
    ) -> Self {
        Self {
            id: record.id.to_string(),
            created_at: rfc3339(record.created_at_ms),
            probed_at: record
                .probe
                .as_ref()
                .map(|probe| rfc3339(probe.passed_at_ms)),
            probed_endpoint: record.probe.as_ref().map(|probe| probe.endpoint.clone()),
            express_store: record.express.as_ref().map(|express| express.url.clone()),
            basins,
            buckets,
            journals: Vec::new(),
            settings: Vec::new(),
            erasures: None,
        }
    }
}

impl ContainerSummary {
    pub(crate) fn new(name: &ContainerName, state: State, created_at_ms: u64) -> Self {
        Self {
            name: name.as_str().to_owned(),
            state: state_name(state),
            created_at: rfc3339(created_at_ms),
        }
    }

    pub(crate) fn damaged(name: &ContainerName) -> Self {
        Self {
            name: name.as_str().to_owned(),
            state: "damaged",
            created_at: "unknown".to_owned(),
        }
    }
}

impl StreamReport {
    pub(crate) fn new(name: &StreamName, manifest: &Manifest) -> Self {
        let log = &manifest.log;
        Self {
            name: name.to_string(),
            state: state_name(manifest.header.state),
            created_at: rfc3339(manifest.created_at_ms),
            last_append_at: (log.last_arrival_ms > 0).then(|| rfc3339(log.last_arrival_ms)),
            first_seq_num: log.last_trim(),
            next_seq_num: log.next_seq_num,
            metered_bytes: manifest.metered_bytes(),
            storage_class: manifest.config.storage_class.as_str(),
            retention_secs: manifest.config.retention_policy.age_secs(),
            cipher: manifest.cipher,
            fencing_token: log.fencing_token.as_str().to_owned(),
            durable: log.durable.as_deref().map(DurableReport::new),
            incarnation: manifest.header.incarnation.to_string(),
            version: manifest.header.version,
            manifest_bytes: manifest.encode().len(),
            inline_records: manifest.tail.count(),
            journal: manifest.journal.map(|at| at.journal.to_string()),
            merged_to: manifest.maintenance.compacted_to,
            copies_pending: manifest
                .maintenance
                .copy
                .map(|copy| (copy.from, copy.to.saturating_sub(1))),
            next_sweep_at: if manifest.has_marker() {
                key::visit_time_ms(&manifest.due_marker).map(rfc3339)
            } else {
                None
            },
            objects: manifest
                .refs()
                .map(|object| ObjectReport::new(manifest, object))
                .collect(),
            event_indexes: Vec::new(),
            erasures: None,
        }
    }
}

impl ObjectReport {
    fn new(manifest: &Manifest, object: &Ref) -> Self {
        Self {
            kind: match object.target {
                Target::Chunk { .. } => "chunk",
                Target::Page { .. } => "page",
            },
            first_seq_num: object.base_seq,
            records: object.count,
            metered_bytes: object.metered_bytes,
            last_append_at: rfc3339(object.last_arrival_ms),
            key: manifest.key_of(object),
        }
    }
}

fn state_name(state: State) -> &'static str {
    match state {
        State::Live => "live",
        State::Deleting => "deleting",
        State::Tombstone => "deleted",
    }
}

fn retention(secs: Option<u64>) -> String {
    secs.map_or_else(|| "infinite".to_owned(), duration)
}

impl Settings {
    /// Retention and protection as text.
    fn cells(&self) -> [String; 2] {
        [
            retention(self.retention_secs),
            if self.protected { "yes" } else { "no" }.to_owned(),
        ]
    }
}

impl fmt::Display for StoreReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "Store {}", self.id)?;
        write_property(f, "created", &self.created_at)?;
        match (&self.probed_at, &self.probed_endpoint) {
            (Some(at), Some(endpoint)) => {
                write_property(f, "probed", format_args!("{at} at {endpoint}"))?;
            }
            _ => write_property(f, "probed", "never")?,
        }
        if let Some(url) = &self.express_store {
            write_property(f, "express store", url)?;
        }
        if self.basins.is_empty() && self.buckets.is_empty() {
            return writeln!(f, "\nThe store has no basins and no buckets.");
        }
        for (kind, containers) in [("BASIN", &self.basins), ("BUCKET", &self.buckets)] {
            if !containers.is_empty() {
                let of_kind = self
                    .settings
                    .iter()
                    .filter(|settings| settings.kind.eq_ignore_ascii_case(kind));
                let by_name: HashMap<_, _> =
                    of_kind.map(|settings| (&settings.name, settings)).collect();
                let row = |container: &ContainerSummary| {
                    let mut row = vec![
                        container.name.clone(),
                        container.state.to_owned(),
                        container.created_at.clone(),
                    ];
                    row.extend(
                        by_name
                            .get(&container.name)
                            .into_iter()
                            .flat_map(|settings| settings.cells()),
                    );
                    row
                };
                let mut header = vec![kind, "STATE", "CREATED"];
                if !by_name.is_empty() {
                    header.extend(["RETENTION", "PROTECTED"]);
                }
                write_table(f, &header, containers.iter().map(row).collect())?;
            }
        }
        if self.journals.is_empty() {
            return Ok(());
        }
        let row = |journal: &JournalReport| {
            let address = journal.address.clone().unwrap_or_default();
            let state = journal.state.to_owned();
            let entries = journal.entries.to_string();
            vec![
                journal.id.clone(),
                state,
                entries,
                journal.last_entry_at.clone(),
                address,
            ]
        };
        let header = ["JOURNAL", "STATE", "ENTRIES", "LAST ENTRY", "SERVER"];
        write_table(f, &header, self.journals.iter().map(row).collect())
    }
}

impl fmt::Display for ContainerReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let is_bucket = self.kind == "bucket";
        writeln!(
            f,
            "{} {}",
            if is_bucket { "Bucket" } else { "Basin" },
            self.summary.name
        )?;
        write_property(f, "state", self.summary.state)?;
        write_property(f, "created", &self.summary.created_at)?;
        let [retention_cell, protected] = self.settings[0].cells();
        write_property(f, "default retention", retention_cell)?;
        write_property(f, "protected", protected)?;
        for IndexReport { stream, state, .. } in &self.event_indexes {
            write_property(
                f,
                "event index",
                format_args!("{}, {state}", quoted(stream)),
            )?;
        }
        for stream in &self.damaged_streams {
            write_property(f, "damaged", quoted(stream))?;
        }
        if self.streams.is_empty() && self.damaged_streams.is_empty() {
            return writeln!(f, "\nThe {} has no streams.", self.kind);
        }
        let or_never =
            |time: Option<&String>| time.map_or_else(|| "never".to_owned(), String::clone);
        let row = |stream: &StreamReport| {
            let mut row = vec![
                stream
                    .durable
                    .as_ref()
                    .map_or(stream.state, DurableReport::state)
                    .to_owned(),
                stream.first_seq_num.to_string(),
                stream.next_seq_num.to_string(),
                size(stream.metered_bytes),
                or_never(stream.last_append_at.as_ref()),
            ];
            if is_bucket {
                row.push(or_never(
                    stream
                        .durable
                        .as_ref()
                        .and_then(|durable| durable.expires_at.as_ref()),
                ));
            } else {
                row.push(retention(stream.retention_secs));
            }
            row.push(quoted(&stream.name));
            row
        };
        let mut header = vec!["STATE", "FIRST", "NEXT", "SIZE", "LAST APPEND"];
        header.push(if is_bucket { "EXPIRES" } else { "RETENTION" });
        header.push("STREAM");
        write_table(f, &header, self.streams.iter().map(row).collect())
    }
}

impl fmt::Display for StreamReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let index = self.event_indexes.first();
        writeln!(f, "Stream {}", quoted(&self.name))?;
        write_property(f, "created", &self.created_at)?;
        write_property(
            f,
            "last append",
            self.last_append_at.as_deref().unwrap_or("never"),
        )?;
        let records = self.next_seq_num.saturating_sub(self.first_seq_num);
        let first = self.first_seq_num;
        let held = match self.next_seq_num.checked_sub(1) {
            Some(last) if records > 0 => format!("{records}, sequence numbers {first} to {last}"),
            _ => format!("none, the next is {}", self.next_seq_num),
        };
        write_property(f, "records", held)?;
        write_property(f, "size", size(self.metered_bytes))?;
        write_property(f, "storage class", self.storage_class)?;
        write_property(f, "retention", retention(self.retention_secs))?;
        if let Some(cipher) = self.cipher {
            write_property(f, "cipher", cipher)?;
        }
        if !self.fencing_token.is_empty() {
            write_property(f, "fencing token", format_args!("{:?}", self.fencing_token))?;
        }
        if let Some(durable) = &self.durable {
            write!(f, "{durable}")?;
        }
        writeln!(f, "\nStorage")?;
        write_property(f, "incarnation", &self.incarnation)?;
        let manifest = size(self.manifest_bytes as u64);
        let inline = count(self.inline_records, "record");
        let version = self.version;
        write_property(
            f,
            "manifest",
            format_args!("{manifest} with {inline}, version {version}"),
        )?;
        if let Some(journal) = &self.journal {
            write_property(f, "journal", journal)?;
        }
        if let Some(IndexReport { id, state, .. }) = index {
            write_property(f, "event index", format_args!("{state}, id {id}"))?;
        }
        if let Some(count @ 1..) = index.and_then(|index| index.saved_states) {
            write_property(f, "saved states", count)?;
        }
        if self.merged_to > 0 {
            write_property(
                f,
                "merged",
                format_args!("up to sequence number {}", self.merged_to),
            )?;
        }
        if let Some((first, last)) = self.copies_pending {
            write_property(
                f,
                "to be copied",
                format_args!("sequence numbers {first} to {last}"),
            )?;
        }
        write_property(
            f,
            "next sweep",
            self.next_sweep_at.as_deref().unwrap_or("never"),
        )?;
        if let Some(list) = index.and_then(|index| index.erasure_list.as_ref()) {
            write!(f, "{list}")?;
        }
        if self.objects.is_empty() {
            return Ok(());
        }
        let row = |object: &ObjectReport| {
            vec![
                object.kind.to_owned(),
                object.first_seq_num.to_string(),
                object.records.to_string(),
                size(object.metered_bytes),
                object.last_append_at.clone(),
                object.key.clone(),
            ]
        };
        let header = ["OBJECT", "FIRST", "RECORDS", "SIZE", "LAST APPEND", "KEY"];
        write_table(f, &header, self.objects.iter().map(row).collect())
    }
}
