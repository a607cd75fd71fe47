//! The versions and stored names of one type of event, and the conversion of its data between versions.
//!
//! Stored events never change, so each read converts them, one version at a time. See `docs/events/changes.md`.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::library::typed::variants::parse_data;

/// Converts the JSON of one version to that of a neighbouring version. The error says why it could not.
type Cast = Arc<dyn Fn(&[u8]) -> Result<Bytes, String> + Send + Sync>;

/// How one type of event has changed, for [`DomainEvent::declarations`](crate::typed::DomainEvent::declarations).
///
/// ```
/// # use leat_events::typed::Declaration;
/// #[derive(serde::Deserialize)]
/// struct InEuros { euros: u64 }
///
/// #[derive(serde::Serialize)]
/// struct InCents { cents: u64 }
///
/// let credited = Declaration::new("credited")
///     .stored_as(["deposited"])
///     .version(2)
///     .upcast(1, |old: InEuros| InCents { cents: 100 * old.euros });
/// ```
#[derive(Clone)]
#[must_use]
pub struct Declaration {
    pub(super) name: String,
    pub(super) version: u32,
    pub(super) stored_names: Vec<String>,
    upcasts: BTreeMap<u32, Cast>,
    downcasts: BTreeMap<u32, Cast>,
}

impl Declaration {
    /// Begins the declaration of the variant to which serde gives this name.
    pub fn new(name: impl Into<String>) -> Self {
        let name = name.into();
        Self {
            stored_names: vec![name.clone()],
            name,
            version: 1,
            upcasts: BTreeMap::new(),
            downcasts: BTreeMap::new(),
        }
    }

    /// Sets the version that the variant describes, and that new events get. The default is 1.
    pub fn version(mut self, version: u32) -> Self {
        self.version = version;
        self
    }

    /// Adds an upcaster, which turns the data of the version `from` into that of the next version.
    ///
    /// The data is the content of a variant, such as a struct or a `serde_json::Value`, and not the enum itself.
    pub fn upcast<Old: DeserializeOwned, New: Serialize>(
        self,
        from: u32,
        upcaster: impl Fn(Old) -> New + Send + Sync + 'static,
    ) -> Self {
        self.try_upcast(from, move |data| Ok::<_, !>(upcaster(data)))
    }

    /// Like [`upcast`](Self::upcast), for a function that can fail. Its error becomes the reason of
    /// [`EventError::BadEvent`](crate::typed::EventError::BadEvent).
    pub fn try_upcast<Old: DeserializeOwned, New: Serialize, X: fmt::Display>(
        mut self,
        from: u32,
        upcaster: impl Fn(Old) -> Result<New, X> + Send + Sync + 'static,
    ) -> Self {
        self.upcasts.insert(from, through_json(upcaster));
        self
    }

    /// Adds a downcaster, which turns the data of the version `from` into that of the version before. With it, this
    /// release of the application can read what the next one writes.
    pub fn downcast<New: DeserializeOwned, Old: Serialize>(
        self,
        from: u32,
        downcaster: impl Fn(New) -> Old + Send + Sync + 'static,
    ) -> Self {
        self.try_downcast(from, move |data| Ok::<_, !>(downcaster(data)))
    }

    /// Like [`downcast`](Self::downcast), for a function that can fail. Its error becomes the reason of
    /// [`EventError::BadEvent`](crate::typed::EventError::BadEvent).
    pub fn try_downcast<New: DeserializeOwned, Old: Serialize, X: fmt::Display>(
        mut self,
        from: u32,
        downcaster: impl Fn(New) -> Result<Old, X> + Send + Sync + 'static,
    ) -> Self {
        self.downcasts.insert(from, through_json(downcaster));
        self
    }

    /// Sets the names that the type has in the stream, for a variant that was renamed. New events get the first name,
    /// and queries for the type match all names.
    pub fn stored_as(mut self, names: impl IntoIterator<Item = impl Into<String>>) -> Self {
        self.stored_names = names.into_iter().map(Into::into).collect();
        self
    }

    /// Returns the rule that the declaration breaks, if any.
    pub(super) fn check(&self) -> Result<(), String> {
        let version = self.version;
        if version == 0 {
            return Err("versions begin at 1".to_owned());
        }
        if self.stored_names.is_empty() || self.stored_names.iter().any(String::is_empty) {
            return Err("`stored_as` needs at least one name, and no empty one".to_owned());
        }
        let earlier = (1..version).rev().take(self.upcasts.len());
        if !earlier.eq(self.upcasts.keys().rev().copied()) {
            return Err(format!(
                "its upcasters must lead up to its `version`, {version}, without a gap"
            ));
        }
        let later = (version..=u32::MAX).skip(1).take(self.downcasts.len());
        if !later.eq(self.downcasts.keys().copied()) {
            return Err(format!(
                "its downcasters must lead down to its `version`, {version}, without a gap"
            ));
        }
        Ok(())
    }

    pub(super) fn reads_version(&self, version: u32) -> bool {
        version == self.version
            || self.upcasts.contains_key(&version)
            || self.downcasts.contains_key(&version)
    }

    /// Converts data to the declared version, from a version that the declaration [reads](Self::reads_version).
    pub(super) fn convert(&self, mut data: Bytes, from: u32) -> Result<Bytes, String> {
        let upcasts = self.upcasts.range(from..);
        let downcasts = self.downcasts.range(..=from).rev();
        for (version, cast) in upcasts.chain(downcasts) {
            data = cast(&data).map_err(|why| format!("in its version {version}, {why}"))?;
        }
        Ok(data)
    }
}

impl fmt::Debug for Declaration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Declaration")
            .field("name", &self.name)
            .field("version", &self.version)
            .field("stored_as", &self.stored_names)
            .field("upcasts", &self.upcasts.keys())
            .field("downcasts", &self.downcasts.keys())
            .finish()
    }
}

fn through_json<In: DeserializeOwned, Out: Serialize, X: fmt::Display>(
    cast: impl Fn(In) -> Result<Out, X> + Send + Sync + 'static,
) -> Cast {
    Arc::new(move |data| {
        let converted = cast(parse_data(data)?).map_err(|why| why.to_string())?;
        serde_json::to_vec(&converted)
            .map(Bytes::from)
            .map_err(|why| format!("the converted data is no JSON: {why}"))
    })
}
