//! Converts events and queries between the application's enum and the stored form.
//!
//! Inside the library, everything has the stored form. A new event is converted once on its way in, and a stored event
//! just before the application gets it. A query gets all stored names of its types, or an append condition would miss
//! the events under a former name.
//!
//! During a rolling deployment, an old process can read what a new one has written. What it cannot convert is an error,
//! and is never skipped. See "Declared events" in `docs/design/clients.md`.

use std::any::type_name;
use std::collections::{BTreeMap, BTreeSet};
use std::marker::PhantomData;
use std::sync::Arc;

use bytes::Bytes;

use crate::library::command::TypedEvents;
use crate::library::command_id::{is_same_data, take_command_id};
use crate::library::copies::{ONLY_REFERENCE, is_reference};
use crate::library::event_error::{ErasedEvent, EventError, EventResult, UnknownEvent};
use crate::library::typed::declaration::Declaration;
use crate::library::typed::event::{DomainEvent, EventDraft, RecordedEvent};
use crate::library::typed::{checksum, no_data, variants};
use crate::library::warnings::WarnedSubjects;
use crate::types::event::{NewEvent, StoredEvent};
use crate::types::event_version::VERSION;
use crate::types::query::{Query, QueryItem};

const ADVICE_FOR_LOSS: &str = "use only finite numbers, replace a nested `Option` by an enum with a named variant for each case, and let serde read all that it writes";

/// The checked declarations of all variants of `E`.
pub(in crate::library) struct Codec<E> {
    /// Each declaration under the name of its variant, and under each of its stored names.
    by_name: BTreeMap<String, Arc<Declaration>>,
    events: PhantomData<fn() -> E>,
}

impl<E: DomainEvent> Codec<E> {
    pub(super) fn new() -> EventResult<Self> {
        let wrong = |why: &str| EventError::BadDeclaration {
            message: format!("`{}` {why}", type_name::<E>()),
        };
        let variants = variants::names::<E>().map_err(wrong)?;
        let mut declarations = E::declarations();
        for variant in variants {
            if !declarations.iter().any(|given| given.name == *variant) {
                declarations.push(Declaration::new(*variant));
            }
        }
        let mut by_name = BTreeMap::new();
        for declaration in declarations.into_iter().map(Arc::new) {
            let name = &declaration.name;
            if !variants.contains(&name.as_str()) {
                return Err(wrong(&format!(
                    "declares `{name}`, but its variants are {variants:?}"
                )));
            }
            if let Err(rule) = declaration.check() {
                return Err(wrong(&format!("declares `{name}` wrongly: {rule}")));
            }
            for name in BTreeSet::from_iter(declaration.stored_names.iter().chain([name])) {
                if by_name.insert(name.clone(), declaration.clone()).is_some() {
                    return Err(wrong(&format!(
                        "declares the name `{name}` twice, as a variant or in `stored_as`"
                    )));
                }
            }
        }
        Ok(Self {
            by_name,
            events: PhantomData,
        })
    }

    /// Describes the names and versions, so that a release with other ones does not use this release's saved states.
    pub(super) fn fingerprint(&self) -> String {
        format!("{:?} {}", self.by_name, E::UNDECLARED.is_some())
    }

    /// Replaces each type in a query by all its stored names.
    pub(in crate::library) fn expand(&self, query: &Query) -> EventResult<Query> {
        let items = query.items().iter().cloned();
        items.map(|item| self.expand_item(item)).collect()
    }

    /// The names stay within one item, because further items would each get the tolerance of a counted one.
    pub(super) fn expand_item(&self, mut item: QueryItem) -> EventResult<QueryItem> {
        let mut stored_names = BTreeSet::new();
        for name in item.types {
            if let Some(declaration) = self.by_name.get(&name) {
                stored_names.extend(declaration.stored_names.iter().cloned());
            } else if E::UNDECLARED.is_some() {
                self.warn_of_undeclared_type(&name);
                stored_names.insert(name);
            } else {
                return Err(EventError::BadQuery {
                    message: format!(
                        "a query names the type `{name}`, but `{}` has only the types {:?}",
                        type_name::<E>(),
                        self.by_name.keys()
                    ),
                });
            }
        }
        item.types = stored_names.into_iter().collect();
        Ok(item)
    }

    /// An undeclared type may belong to another program, so it stays queryable. But a misspelt type looks the same.
    fn warn_of_undeclared_type(&self, event_type: &str) {
        static WARNED: WarnedSubjects = WarnedSubjects::new();
        WARNED.once(&format!("{} {event_type}", type_name::<E>()), || {
            tracing::warn!(
                event_type,
                declared = ?self.by_name.keys(),
                "a query names a type that `{}` does not declare, and matches none of its variants by that name: correct the spelling, or add a variant for the type",
                type_name::<E>()
            );
        });
    }

    /// The stored form of a new event. An event that no reader could decode is refused, because it would block its
    /// models for good. So is one that readers would get as another value.
    pub(super) fn encode(&self, draft: EventDraft<E>) -> EventResult<NewEvent> {
        let refused = |why| EventError::BadNewEvent {
            message: format!("a new event was not stored: {why}"),
        };
        let (name, data) = variants::split(&draft.data).map_err(refused)?;
        let read_back = variants::join::<E>(&name, &data).map_err(|why| {
            refused(format!(
                "`{name}` cannot be read back, because {why}: {ADVICE_FOR_LOSS}"
            ))
        })?;
        if checksum::has_changed(&draft.data, &read_back) {
            return Err(refused(format!(
                "`{name}` would be read back from its JSON as another value, as `Some(None)` and `Some(f64::NAN)` become `None`: {ADVICE_FOR_LOSS}"
            )));
        }
        let declaration = self.by_name.get(&name).expect("serde reads this variant");
        let stored_name = declaration.stored_names.first().unwrap_or(&name);
        let mut event = NewEvent::new(stored_name, data);
        let mut seen = BTreeSet::new();
        event.tags = [draft.data.tags(), draft.tags].concat();
        event.tags.retain(|tag| seen.insert(tag.clone()));
        event.id = draft.id;
        event.due_at = draft.due_at.or_else(|| draft.data.due_at());
        event.metadata = draft.metadata;
        event.metadata.retain(|header| header.name != VERSION);
        if declaration.version > 1 {
            event = event.with_version(declaration.version);
        }
        Ok(event)
    }

    /// A stored event as the application knows it. The event must still have the metadata of its command.
    pub(in crate::library) fn decode(
        &self,
        mut stored: StoredEvent,
    ) -> EventResult<RecordedEvent<E>> {
        let position = stored.position;
        if stored.is_lost {
            return Err(EventError::Lost { position });
        }
        let stream_position = stored.stream_position();
        let command_id = take_command_id(&mut stored);
        let data = if stored.is_erased {
            stored.metadata.clear();
            Err(ErasedEvent { position })
        } else {
            Ok(self.decode_data(&stored)?)
        };
        let mut event_type = stored.event_type.unwrap_or_default();
        if let Some(declaration) = self.by_name.get(&event_type) {
            event_type.clone_from(&declaration.name);
            let declared_tags = data.as_ref().map(E::tags).unwrap_or_default();
            if !declared_tags.iter().all(|tag| stored.tags.contains(tag)) {
                warn_of_missing_tag(&event_type, position);
            }
            stored.metadata.retain(|header| header.name != VERSION);
        }
        Ok(RecordedEvent {
            data,
            position,
            stream: stored.stream,
            stream_position,
            timestamp: stored.timestamp,
            event_type,
            tags: stored.tags,
            id: stored.id,
            command_id,
            due_at: stored.due_at,
            metadata: stored.metadata,
        })
    }

    fn decode_data(&self, stored: &StoredEvent) -> EventResult<E> {
        let position = stored.position;
        let event_type = stored.event_type.clone().unwrap_or_default();
        let Some(declaration) = self.by_name.get(&event_type) else {
            return match E::UNDECLARED {
                Some(variant) => {
                    if is_reference(stored) {
                        warn_of_undeclared_reference(&event_type, position);
                    }
                    Ok(variant(stored.clone()))
                }
                // No release can declare such a record, so a handler must be able to park it.
                None if event_type.is_empty() => Err(EventError::bad_event(
                    position,
                    "",
                    if stored.stream.is_some() {
                        "this change in the feed has no type, as when a stream is created: name the types or tags of your events in the query"
                    } else {
                        "the record has no type, so only `DomainEvent::UNDECLARED` can receive it"
                    },
                )),
                None => Err(EventError::UndeclaredType {
                    position,
                    event_type,
                    model: None,
                    source: UnknownEvent,
                }),
            };
        };
        let version = stored.version();
        let Some(version) = version.filter(|version| declaration.reads_version(*version)) else {
            return Err(EventError::UnknownVersion {
                position,
                event_type,
                version,
                model: None,
                source: UnknownEvent,
            });
        };
        let decoded = if !declaration.stored_names.contains(&event_type) {
            Err("its declaration lacks this name in `stored_as`, so queries miss it".to_owned())
        } else if is_reference(stored) {
            no_data::variant(&declaration.name).ok_or_else(|| ONLY_REFERENCE.to_owned())
        } else {
            let converted = declaration.convert(stored.data.clone(), version);
            let explain = |why| {
                if version == declaration.version {
                    why
                } else {
                    format!("after the conversion from its version {version}, {why}")
                }
            };
            converted.and_then(|data| variants::join(&declaration.name, &data).map_err(explain))
        };
        decoded.map_err(|reason| EventError::bad_event(position, event_type, reason))
    }

    /// The data of a stored event in the declared version, before serde has read it into a variant.
    fn converted_data(&self, stored: &StoredEvent) -> Option<Bytes> {
        let declaration = self.by_name.get(stored.event_type.as_ref()?)?;
        declaration
            .convert(stored.data.clone(), stored.version()?)
            .ok()
    }
}

/// Warns once for each type that the variant for undeclared types gets a reference. It is no error, because programs
/// usually ignore such events.
fn warn_of_undeclared_reference(event_type: &str, position: u64) {
    static WARNED: WarnedSubjects = WarnedSubjects::new();
    WARNED.once(event_type, || {
        tracing::warn!(event_type, position, "{ONLY_REFERENCE}");
    });
}

/// Warns once for each type that a stored event lacks a tag which it would get now.
fn warn_of_missing_tag(event_type: &str, position: u64) {
    static WARNED: WarnedSubjects = WarnedSubjects::new();
    WARNED.once(event_type, || {
        tracing::warn!(
            event_type,
            position,
            "an event lacks a tag that its type now gets: stored tags never change, so queries by that tag miss it"
        );
    });
}

impl<E: DomainEvent> TypedEvents for Codec<E> {
    fn restate(&self, stored: &mut StoredEvent, decided: &NewEvent) -> EventResult<()> {
        let variant_of = |name: &String| self.by_name.get(name).map(|found| &found.name);
        if stored.event_type.as_ref().and_then(variant_of) != variant_of(&decided.event_type) {
            return Ok(());
        }
        let includes = |all: &[String], some: &[String]| some.iter().all(|tag| all.contains(tag));
        let is_same_entity = if stored.is_erased {
            // Only its tags say whose an erased event was, and another release may have given it more or fewer.
            includes(&stored.tags, &decided.tags) || includes(&decided.tags, &stored.tags)
        } else {
            let current = self.encode(self.decode_data(stored)?.into())?;
            // Encoding the event again fills in new defaults, but also reorders a `HashSet`. So the data counts as it is
            // stored if that is equal already.
            let converted = self.converted_data(stored);
            stored.data = converted
                .filter(|data| is_same_data(&decided.data, data))
                .unwrap_or(current.data);
            // With equal data, only the tags that the decision has added itself must be among the stored ones.
            is_same_data(&decided.data, &stored.data)
                && !current.tags.is_empty()
                && includes(&[current.tags, stored.tags.clone()].concat(), &decided.tags)
        };
        if is_same_entity {
            stored.tags.clone_from(&decided.tags);
        }
        stored.event_type = Some(decided.event_type.clone());
        Ok(())
    }
}
