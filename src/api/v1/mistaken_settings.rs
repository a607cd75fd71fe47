//! Refuses a retention or a `delete_on_empty` that has the wrong name or place (*pure*).
//!
//! Unknown fields are ignored, because newer clients may send them. But ignoring `retention_days` gives a stream the
//! default retention, which deletes its records. So such a name is refused, unless the request also sets the proper
//! field. The two can be on different levels, so this check reads the whole request once more after `object.rs`.
//!
//! In an unknown object, a name such as `age` can have a meaning of its own. So only the settings' exact names count there.

use std::fmt;

use serde::de::{DeserializeOwned, Deserializer as _, Error as _, MapAccess, Visitor};
use serde_json::{Deserializer, value::RawValue};

use crate::api::http::request::uri::echo;
use crate::api::v1::error::{Code, Error, Result};
use crate::api::v1::object::{RETENTION_FORMS, Strict, parse};
use crate::types::{spelling::is_one_of, text::without_bom};

/// Fields whose objects are a part of a configuration. `stream_config` is the name in SDKs and in the header.
const SECTIONS: [&str; 5] = [
    "config",
    "stream_config",
    "default_stream_config",
    "delete_on_empty",
    "timestamping",
];
/// Units that may follow the name of a duration, as in `ttl_seconds`, with their lengths in milliseconds.
const UNITS: [(&str, u64); 6] = [
    ("ms", 1),
    ("secs", 1_000),
    ("seconds", 1_000),
    ("minutes", 60_000),
    ("hours", 3_600_000),
    ("days", 86_400_000),
];
/// A longer value is no setting, and is not copied.
const VALUE_BYTES_MAX: usize = 1_024;
/// Levels of objects that are searched. Each is parsed once more. The deepest request, which creates a basin, has three.
const DEPTH_MAX: usize = 6;

/// A request that contains the configuration of streams.
pub(crate) trait Configuration: DeserializeOwned {
    /// The fields that lead to that configuration, each followed by a dot.
    const PATH: &'static str;
}

impl<T: Configuration> Configuration for Strict<T> {
    const PATH: &'static str = T::PATH;
}

/// Like [`parse`], but also refuses the mistaken names of settings that delete data.
pub(crate) fn parse_configuration<T: Configuration>(json: &[u8]) -> Result<T> {
    let parsed = parse(json)?;
    let mut settings = Settings::at(T::PATH);
    settings
        .search(json)
        .map_err(|why| Error::new(Code::BadJson, format!("body: {why}")))?;
    settings.retention.check(RETENTION_FORMS)?;
    settings.min_age.check("a number of seconds")?;
    Ok(parsed)
}

/// The first field that is named like a retention, in a body that has no place for one.
pub(crate) fn find_retention(json: &[u8]) -> Option<MistakenField> {
    // The proper place is this header, so every field of the body is mistaken.
    let mut settings = Settings::at("s2-stream-config.");
    // The body is valid. Text that cannot be decoded in one of its ignored fields only ends the search.
    let _ = settings.search(json);
    settings.retention.mistaken
}

/// A name in lower case without its unit, and the length of that unit in milliseconds. The default unit is a second.
pub(crate) fn split_unit(name: &str) -> (&str, u64) {
    UNITS
        .into_iter()
        .find_map(|(unit, unit_ms)| Some((name.strip_suffix(unit)?, unit_ms)))
        .unwrap_or((name, 1_000))
}

/// A field that is named like a setting, but has no effect.
pub(crate) struct MistakenField {
    pub(crate) path: String,
    /// The JSON of the value, unless it is long.
    pub(crate) value: Option<String>,
}

struct Settings {
    retention: Setting,
    min_age: Setting,
}

impl Settings {
    fn at(configuration: &str) -> Self {
        Self {
            retention: Setting::at(configuration, "retention_policy"),
            min_age: Setting::at(configuration, "delete_on_empty.min_age_secs"),
        }
    }

    fn search(&mut self, json: &[u8]) -> serde_json::Result<()> {
        let request = Section {
            path: "",
            is_known: true,
            settings: self,
        };
        Deserializer::from_slice(without_bom(json)).deserialize_map(request)
    }

    /// The setting that has exactly this name, in any style of spelling.
    fn named(&mut self, name: &str) -> Option<&mut Setting> {
        if is_one_of(name, &["retention_policy"]) {
            Some(&mut self.retention)
        } else if is_one_of(name, &["min_age_secs"]) {
            Some(&mut self.min_age)
        } else {
            None
        }
    }

    /// The setting that a field in this section is named like.
    fn named_like(&mut self, section: &str, name: &str) -> Option<&mut Setting> {
        let name = name.to_ascii_lowercase();
        let (name, _) = split_unit(&name);
        let is_age = is_one_of(name, &["age", "max_age", "ttl", "infinite"]);
        let is_min_age = is_one_of(name, &["min_age"]);
        if is_min_age || (is_age && section.ends_with("delete_on_empty.")) {
            Some(&mut self.min_age)
        } else if is_age || name.starts_with("retention") {
            Some(&mut self.retention)
        } else {
            None
        }
    }
}

/// What a request says about one setting.
struct Setting {
    proper_path: String,
    is_set: bool,
    mistaken: Option<MistakenField>,
}

impl Setting {
    fn at(configuration: &str, field: &str) -> Self {
        Self {
            proper_path: format!("{configuration}{field}"),
            is_set: false,
            mistaken: None,
        }
    }

    fn add_field(&mut self, path: String, value: &str) {
        if path == self.proper_path {
            self.is_set = true;
        } else {
            self.add_mistaken(path, value);
        }
    }

    fn add_mistaken(&mut self, path: String, value: &str) {
        self.mistaken.get_or_insert_with(|| MistakenField {
            path,
            value: (value.len() <= VALUE_BYTES_MAX).then(|| value.to_owned()),
        });
    }

    fn check(&self, form: &str) -> Result<()> {
        match &self.mistaken {
            Some(mistaken) if !self.is_set => {
                let proper = &self.proper_path;
                let why = format!(
                    "unknown field `{}`: set `{proper}` to {form}",
                    echo(&mistaken.path)
                );
                Err(Error::new(Code::BadJson, why))
            }
            _ => Ok(()),
        }
    }
}

/// Searches one object of a request, without keeping its fields in memory.
struct Section<'a> {
    /// The fields that lead to the object, each followed by a dot.
    path: &'a str,
    /// Whether all these fields are [`SECTIONS`].
    is_known: bool,
    settings: &'a mut Settings,
}

impl<'de> Visitor<'de> for Section<'_> {
    type Value = ();

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("an object")
    }

    fn visit_map<A: MapAccess<'de>>(self, mut map: A) -> std::result::Result<(), A::Error> {
        let Self {
            path,
            is_known,
            settings,
        } = self;
        let may_descend = path.matches('.').count() < DEPTH_MAX;
        while let Some((name, value)) = map.next_entry::<String, &RawValue>()? {
            let value = value.get();
            // SDKs send `null` for each field that their caller has not set.
            if value == "null" {
                continue;
            }
            if is_known && let Some(setting) = settings.named_like(path, &name) {
                setting.add_field(format!("{path}{name}"), value);
            } else if let Some(setting) = settings.named(&name) {
                setting.add_mistaken(format!("{path}{name}"), value);
            } else if may_descend && value.starts_with('{') {
                let section = Section {
                    // A long name is shortened, because each object below it copies the path.
                    path: &format!("{path}{}.", echo(&name)),
                    is_known: is_known && is_one_of(&name, &SECTIONS),
                    settings,
                };
                Deserializer::from_str(value)
                    .deserialize_map(section)
                    .map_err(A::Error::custom)?;
            }
        }
        Ok(())
    }
}
