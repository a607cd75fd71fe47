//! Parsing of JSON objects in requests (*pure*).
//!
//! Unknown fields are ignored, because newer clients may send them. Some mistakes are rejected instead:
//! - a field whose name is a misspelling of a known one, or lacks its last words, like `retention`;
//! - a setting beside the configuration that it belongs to, or a condition of an append inside a record;
//! - a field by which other event stores take content or a condition;
//! - `dry_run` beside a retention, which would delete records all the same;
//! - an object that contains nothing but `config`, where the fields of the configuration are expected;
//! - a [`Strict`] object without any known field.

use std::{fmt, marker::PhantomData};

use serde::Serialize;
use serde::de::{
    Deserialize, DeserializeSeed, Deserializer, Error as _, IgnoredAny, IntoDeserializer,
    MapAccess, Visitor, value,
};
use serde_json::value::RawValue;

use crate::api::http::request::foreign_names::Advice;
use crate::api::http::request::uri::echo;
use crate::api::v1::error::{Code, Error, Result};
use crate::types::capped::{ParseFailure, classify_failure};
use crate::types::spelling::{correction, is_one_of};
use crate::types::text::{explain_json, without_bom};

/// The values of `retention_policy`, for error messages.
pub(crate) const RETENTION_FORMS: &str = r#"`{"age":SECONDS}` or `{"infinite":{}}`"#;
/// Name of the field that wraps a configuration in some requests.
const CONFIG: &str = "config";
/// Fields that contain a configuration.
const WRAPPERS: [&str; 2] = [CONFIG, "default_stream_config"];
/// Settings in such a configuration. To ignore one could delete records that should be kept.
const SETTINGS: [&str; 8] = [
    "storage_class",
    "retention_policy",
    "timestamping",
    "delete_on_empty",
    "default_stream_config",
    "stream_cipher",
    "create_stream_on_append",
    "create_stream_on_read",
];
/// Conditions of an append. To ignore one would append records that must be refused.
const CONDITIONS: [&str; 2] = ["match_seq_num", "fencing_token"];

/// A value that must be a JSON object. A derived struct alone also accepts an array of its fields, so that `[]` would
/// be an empty configuration.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub(crate) struct Object<T>(pub(crate) T);

/// Like [`Object`], for an object that must be empty or have at least one known field.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Strict<T>(pub(crate) T);

/// Like [`Object`], but also tells whether the object itself has a field that was ignored.
pub(crate) struct Extensible<T> {
    pub(crate) value: T,
    pub(crate) has_unknown_fields: bool,
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Object<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        Extensible::<T>::deserialize(deserializer).map(|parsed| Self(parsed.value))
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Extensible<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer.deserialize_map(ObjectVisitor {
            unknown: UnknownFields::Ignore,
            value: PhantomData,
        })
    }
}

impl<'de, T: Deserialize<'de>> Deserialize<'de> for Strict<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> std::result::Result<Self, D::Error> {
        deserializer
            .deserialize_map(ObjectVisitor {
                unknown: UnknownFields::RequireKnown,
                value: PhantomData,
            })
            .map(|parsed| Strict(parsed.value))
    }
}

/// Parses a JSON object. The error names the path of the invalid field.
pub(crate) fn parse<'de, T: Deserialize<'de>>(json: &'de [u8]) -> Result<T> {
    parse_extensible(json).map(|parsed| parsed.value)
}

/// Like [`parse`], for a caller that examines the unknown fields if there are any.
pub(crate) fn parse_extensible<'de, T: Deserialize<'de>>(json: &'de [u8]) -> Result<Extensible<T>> {
    let json = without_bom(json);
    let mut deserializer = serde_json::Deserializer::from_slice(json);
    let parsed = classify_failure(|| serde_path_to_error::deserialize(&mut deserializer));
    let value = parsed.map_err(|(failure, error)| bad_json(json, failure, &error))?;
    deserializer.end().map_err(|error| {
        let why = explain_json(json, &error);
        Error::new(Code::BadJson, format!("body: {why}"))
    })?;
    Ok(value)
}

/// The error for a body that cannot be parsed, with the path of the field.
fn bad_json(
    json: &[u8],
    failure: ParseFailure,
    error: &serde_path_to_error::Error<serde_json::Error>,
) -> Error {
    let path = error.path().to_string();
    // `?` stands for a name that could not be read.
    let path = path.trim_end_matches(['?', '.']);
    let why = explain_json(json, error.inner());
    let message = if path.is_empty() {
        format!("body: {why}")
    } else {
        format!("`{path}`: {why}")
    };
    if failure == ParseFailure::OverLimit {
        return Error::invalid(message);
    }
    let has_wrong_value = error.inner().is_data();
    let advice = match path.rsplit('.').next() {
        Some("body") if has_wrong_value => {
            "; send JSON as a string, or as the `data` of an event at `/v1/streams/{stream}/events`"
        }
        Some("headers") if has_wrong_value => {
            r#"; headers are pairs, such as `[["type","placed"]]`"#
        }
        Some("retention_policy" | "infinite") if has_wrong_value => {
            &format!("; a retention is {RETENTION_FORMS}")
        }
        _ => "",
    };
    Error::new(Code::BadJson, message + advice)
}

/// What an object may contain besides its known fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum UnknownFields {
    /// Any other fields.
    Ignore,
    /// Other fields only together with a known one.
    RequireKnown,
}

struct ObjectVisitor<T> {
    unknown: UnknownFields,
    value: PhantomData<T>,
}

impl<'de, T: Deserialize<'de>> Visitor<'de> for ObjectVisitor<T> {
    type Value = Extensible<T>;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Err(fields) = T::deserialize(FieldNames) else {
            return f.write_str("an object");
        };
        write!(f, "an object with {fields}")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> std::result::Result<Self::Value, A::Error> {
        let mut unknown_names = Vec::new();
        let value = T::deserialize(ObjectDeserializer {
            map,
            unknown: self.unknown,
            unknown_names: &mut unknown_names,
        })?;
        Ok(Extensible {
            value,
            has_unknown_fields: !unknown_names.is_empty(),
        })
    }
}

/// A deserializer that always fails. Its error lists the names that derived code passes to it: the fields of a struct,
/// or the variants of an enum.
struct FieldNames;

impl<'de> Deserializer<'de> for FieldNames {
    type Error = value::Error;

    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> std::result::Result<V::Value, value::Error> {
        Err(value::Error::custom("other fields"))
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        _: V,
    ) -> std::result::Result<V::Value, value::Error> {
        if fields.is_empty() {
            return Err(value::Error::custom("no fields"));
        }
        Err(value::Error::custom(format!("`{}`", fields.join("`, `"))))
    }

    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _name: &'static str,
        variants: &'static [&'static str],
        _: V,
    ) -> std::result::Result<V::Value, value::Error> {
        Err(value::Error::custom(format!(
            "`{}`",
            variants.join("` or `")
        )))
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}

/// Gives a derived struct the fields of an object. The derived code passes the names of its fields, which makes one
/// check possible for all types.
struct ObjectDeserializer<'a, A> {
    map: A,
    unknown: UnknownFields,
    unknown_names: &'a mut Vec<String>,
}

impl<'de, A: MapAccess<'de>> Deserializer<'de> for ObjectDeserializer<'_, A> {
    type Error = A::Error;

    fn deserialize_any<V: Visitor<'de>>(
        self,
        visitor: V,
    ) -> std::result::Result<V::Value, A::Error> {
        visitor.visit_map(self.map)
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        known: &'static [&'static str],
        visitor: V,
    ) -> std::result::Result<V::Value, A::Error> {
        let Self {
            map,
            unknown,
            unknown_names,
        } = self;
        visitor.visit_map(CheckedFields {
            map,
            unknown,
            known,
            has_known: false,
            unknown_names,
            foreign: None,
        })
    }

    /// An enum is an object whose only field is the variant.
    fn deserialize_enum<V: Visitor<'de>>(
        mut self,
        _name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> std::result::Result<V::Value, A::Error> {
        let variant = visitor.visit_enum(value::MapAccessDeserializer::new(&mut self.map))?;
        match self.map.next_key::<IgnoredAny>()? {
            Some(_) => Err(A::Error::custom(format_args!(
                "give either `{}`, and no second field",
                variants.join("` or `")
            ))),
            None => Ok(variant),
        }
    }

    serde::forward_to_deserialize_any! {
        bool i8 i16 i32 i64 i128 u8 u16 u32 u64 u128 f32 f64 char str string bytes byte_buf option unit
        unit_struct newtype_struct seq tuple tuple_struct map identifier ignored_any
    }
}

struct CheckedFields<'a, A> {
    map: A,
    unknown: UnknownFields,
    known: &'static [&'static str],
    has_known: bool,
    /// The first two unknown names, which is enough for every rule.
    unknown_names: &'a mut Vec<String>,
    /// The current field, if it is one of another event store. Its value decides whether it is refused.
    foreign: Option<(String, Advice)>,
}

impl<A> CheckedFields<'_, A> {
    fn check_name<E: serde::de::Error>(&mut self, name: &str) -> std::result::Result<(), E> {
        let is_shortened = |known: &&str| {
            known
                .strip_prefix(name)
                .is_some_and(|rest| rest.starts_with('_'))
        };
        let known = || self.known.iter().copied();
        if let Some(right) = correction(name, known()).or_else(|| known().find(is_shortened)) {
            return Err(E::custom(format_args!(
                "unknown field `{}`: did you mean `{right}`?",
                echo(name)
            )));
        }
        let misplaced = |names: &[&str], place: fmt::Arguments<'_>| match correction(
            name,
            names.iter().copied(),
        ) {
            Some(right) => Err(E::custom(format_args!(
                "unknown field `{}`: did you mean `{right}` {place}?",
                echo(name)
            ))),
            None if names.contains(&name) => Err(E::custom(format_args!(
                "unknown field `{name}`: it belongs {place}"
            ))),
            None => Ok(()),
        };
        if let Some(wrapper) = WRAPPERS
            .into_iter()
            .find(|wrapper| self.known.contains(wrapper))
        {
            misplaced(&SETTINGS, format_args!("in `{wrapper}`"))?;
        }
        if self.known.contains(&"retention_policy") && is_one_of(name, &["dry_run"]) {
            return Err(E::custom(format_args!(
                "unknown field `{}`: this request has no dry run",
                echo(name)
            )));
        }
        if self.known.contains(&"body") {
            misplaced(&CONDITIONS, format_args!("beside `records`"))?;
            self.foreign = Advice::in_record(name).map(|advice| (name.to_owned(), advice));
        } else if self.known.contains(&"match_seq_num") {
            self.foreign = Advice::in_append(name).map(|advice| (name.to_owned(), advice));
        }
        if self.unknown_names.len() < 2 {
            self.unknown_names.push(echo(name).into_owned());
        }
        Ok(())
    }

    /// Checks the object once all its fields have been read.
    fn check_whole<E: serde::de::Error>(&self) -> std::result::Result<(), E> {
        match self.unknown_names.as_slice() {
            _ if self.has_known => Ok(()),
            [name, ..] if self.unknown == UnknownFields::RequireKnown => {
                Err(E::unknown_field(name, self.known))
            }
            [name] if name == CONFIG => Err(E::unknown_field(name, self.known)),
            _ => Ok(()),
        }
    }
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for CheckedFields<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(
        &mut self,
        seed: K,
    ) -> std::result::Result<Option<K::Value>, A::Error> {
        let mut unknown_name = None;
        let key = self.map.next_key_seed(FieldName {
            seed,
            known: self.known,
            unknown: &mut unknown_name,
        })?;
        match (&key, unknown_name) {
            (None, _) => self.check_whole()?,
            (Some(_), None) => self.has_known = true,
            (Some(_), Some(name)) => self.check_name(&name)?,
        }
        Ok(key)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(
        &mut self,
        seed: V,
    ) -> std::result::Result<V::Value, A::Error> {
        let Some((name, advice)) = self.foreign.take() else {
            return self.map.next_value_seed(seed);
        };
        advice
            .check("field", &name, self.map.next_value::<&RawValue>()?.get())
            .map_err(A::Error::custom)?;
        seed.deserialize(().into_deserializer())
    }
}

/// Reads the name of a field and keeps it if it is unknown.
struct FieldName<'a, K> {
    seed: K,
    known: &'static [&'static str],
    unknown: &'a mut Option<String>,
}

impl<'de, K: DeserializeSeed<'de>> DeserializeSeed<'de> for FieldName<'_, K> {
    type Value = K::Value;

    fn deserialize<D: Deserializer<'de>>(
        self,
        deserializer: D,
    ) -> std::result::Result<K::Value, D::Error> {
        deserializer.deserialize_identifier(self)
    }
}

impl<'de, K: DeserializeSeed<'de>> Visitor<'de> for FieldName<'_, K> {
    type Value = K::Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the name of a field")
    }

    fn visit_str<E: serde::de::Error>(self, name: &str) -> std::result::Result<K::Value, E> {
        if !self.known.contains(&name) {
            *self.unknown = Some(name.to_owned());
        }
        self.seed.deserialize(name.into_deserializer())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::api::v1::config::StreamConfig;
    use crate::api::v1::error::HttpError;
    use crate::types::record::StreamPosition;

    fn message<'de, T: Deserialize<'de> + fmt::Debug>(json: &'de str) -> String {
        match parse::<T>(json.as_bytes()) {
            Err(Error::Coded(HttpError {
                code: Code::BadJson,
                message,
                ..
            })) => message,
            other => panic!("{json}: {other:?}"),
        }
    }

    #[test]
    fn only_an_object_is_accepted_and_an_error_names_the_field() {
        let good: StreamPosition = parse(br#" {"seq_num":1,"timestamp":2,"other":[{}]} "#).unwrap();
        assert_eq!(
            good,
            StreamPosition {
                seq_num: 1,
                timestamp: 2
            }
        );
        for bad in [
            "",
            "null",
            "[1,2]",
            "1",
            "\"\"",
            "{",
            "{}",
            r#"{"seq_num":1,"timestamp":2}{}"#,
            "\u{feff}{}",
        ] {
            message::<StreamPosition>(bad);
        }
        let message = message::<StreamPosition>(r#"{"seq_num":-1,"timestamp":2}"#);
        assert!(message.starts_with("`seq_num`: "), "{message}");
        let errors = [
            (
                r#"{"retention_policy":"infinite"}"#,
                "`retention_policy`: invalid type: string \"infinite\", expected an object with `age` or `infinite`",
            ),
            (
                r#"{"retention_policy":{"age":"7d"}}"#,
                "`retention_policy.age`: invalid type: string \"7d\", expected a whole number",
            ),
            (
                r#"{"timestamping":true}"#,
                "`timestamping`: invalid type: boolean `true`, expected an object with `mode`, `uncapped`",
            ),
        ];
        for (json, expected) in errors {
            let message = self::message::<StreamConfig>(json);
            assert!(message.starts_with(expected), "{message}");
        }
        let deep = format!("{{\"x\":{}", "[".repeat(100_000));
        assert!(parse::<StreamPosition>(deep.as_bytes()).is_err());
    }

    #[test]
    fn text_that_is_almost_json_is_rejected_with_the_cause() {
        for (json, cause) in [
            ("// mine\n{}", "no comments"),
            ("\u{feff}{} # mine", "no comments"),
            ("{'storage_class':1}", "double quotes"),
            ("```json\n{}\n```", "code fence"),
            (
                "{\r\n\"retention_policy\":{\"age\":Infinity}}",
                "neither NaN nor Infinity",
            ),
            (r#"{"storage_class":null,}"#, "body: trailing comma"),
        ] {
            let message = message::<StreamConfig>(json);
            assert!(message.contains(cause), "{json}: {message}");
        }
    }

    #[test]
    fn a_misspelled_field_is_rejected_with_the_right_name() {
        for (json, name) in [
            (r#"{"seqnum":1,"timestamp":2}"#, "seqnum"),
            (r#"{"seqNum":1,"timestamp":2}"#, "seqNum"),
            (r#"{"seq_num":1,"SEQ-NUM":1,"timestamp":2}"#, "SEQ-NUM"),
            (r#"{"seq\u006eum":1,"timestamp":2}"#, "seqnum"),
        ] {
            let message = message::<StreamPosition>(json);
            let expected = format!("body: unknown field `{name}`: did you mean `seq_num`?");
            assert!(message.starts_with(&expected), "{message}");
        }
    }

    #[test]
    fn a_strict_object_must_have_a_known_field_unless_it_is_empty() {
        #[derive(Debug, serde::Deserialize)]
        struct Given {
            #[serde(default)]
            body: String,
        }
        for good in ["{}", r#"{"body":"x","new":1}"#] {
            assert!(parse::<Strict<Given>>(good.as_bytes()).is_ok(), "{good}");
        }
        assert_eq!(parse::<Given>(br#"{"new":1}"#).unwrap().body, "");
        let message = message::<Strict<Given>>(r#"{"text":"x","new":1}"#);
        assert!(
            message.starts_with("body: unknown field `text`, expected `body`"),
            "{message}"
        );
    }
}
