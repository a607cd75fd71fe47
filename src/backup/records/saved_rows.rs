//! Looks up single rows of a generation for the steps of a repair.
//!
//! Many steps run at once, and a section takes several MiB. So the steps share one reader for each generation, which loads
//! one section at a time and keeps the last few. Steps begin in the order of their rows, so they mostly need the same ones.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::{Mutex, OnceCell};

use crate::backup::Result;
use crate::backup::archive::Archive;
use crate::backup::archive::table::{Rows, container_in, load_section, section_of};
use crate::backup::erasures::Erasures;
use crate::storage::format::backup::{Generation, Row, Subject};
use crate::types::{id::Incarnation, name::ContainerName};

/// Sections of one generation that stay in memory.
const SECTIONS_MAX: usize = 3;

/// A generation, and what was loaded of it.
pub(in crate::backup) struct SavedRows {
    archive: Archive,
    pub(in crate::backup) generation: Generation,
    /// The sections with their indexes. The one that was loaded last comes first.
    sections: Mutex<VecDeque<(usize, Arc<Rows>)>>,
    has_damage: AtomicBool,
    later_erasures: OnceCell<Vec<(ContainerName, Erasures)>>,
    container_names: OnceCell<HashMap<Incarnation, ContainerName>>,
}

impl SavedRows {
    pub(in crate::backup) fn new(archive: &Archive, generation: Generation) -> Self {
        Self {
            archive: archive.clone(),
            generation,
            sections: Mutex::default(),
            has_damage: AtomicBool::new(false),
            later_erasures: OnceCell::new(),
            container_names: OnceCell::new(),
        }
    }

    /// Loads a row; `None` if the generation lacks it, or its section is damaged.
    pub(in crate::backup) async fn row(&self, key: &str) -> Result<Option<Row>> {
        let index = section_of(&self.generation.sections, key);
        Ok(self.section(index).await?.get(key).cloned())
    }

    /// Whether a section that was needed so far could not be read.
    pub(in crate::backup) fn has_damage(&self) -> bool {
        self.has_damage.load(Ordering::Relaxed)
    }

    /// The name under which this generation has saved an incarnation of a basin or bucket.
    pub(in crate::backup) async fn container_name(
        &self,
        id: Incarnation,
    ) -> Result<Option<ContainerName>> {
        let load = || async {
            let mut names = HashMap::new();
            for key in &self.generation.containers {
                if let Ok(Subject::Container(name)) = Subject::parse(key)
                    && let Some(row) = self.row(key).await?
                    && let Ok(saved) = container_in(&row, &name)
                {
                    names.insert(saved.header().incarnation, name);
                }
            }
            Result::Ok(names)
        };
        let names = self.container_names.get_or_try_init(load).await?;
        Ok(names.get(&id).cloned())
    }

    /// The row keys of the streams in the basin or bucket with this row key, by their incarnations.
    pub(in crate::backup) async fn keys_by_incarnation(
        &self,
        container: &str,
    ) -> Result<HashMap<Incarnation, String>> {
        let mut keys = HashMap::new();
        let sections = &self.generation.sections;
        let first = section_of(sections, container);
        for (index, section) in sections.iter().enumerate().skip(first) {
            for (key, row) in self.section(index).await?.iter() {
                if key.starts_with(container)
                    && let Ok(saved) = row.manifest()
                {
                    keys.insert(saved.header.incarnation, key.clone());
                }
            }
            if !section.last_key.starts_with(container) {
                break;
            }
        }
        Ok(keys)
    }

    /// The erasures that later generations have of a basin or bucket. The first call loads those of `all` that the
    /// repair works on, so that each generation is read once.
    pub(in crate::backup) async fn later_erasures(
        &self,
        name: &ContainerName,
        all: &[ContainerName],
    ) -> Result<&Erasures> {
        let load = || async {
            let empty = |name: &ContainerName| (name.clone(), Erasures::default());
            let mut erasures: Vec<_> = all.iter().map(empty).collect();
            Erasures::add_later(&mut erasures, &self.archive, &self.generation.key()).await?;
            Result::Ok(erasures)
        };
        let loaded = self.later_erasures.get_or_try_init(load).await?;
        let found = loaded.iter().find(|(other, _)| other == name);
        let (_, erasures) = found.expect("a step works in one of the containers of its plan");
        Ok(erasures)
    }

    /// The rows of a section. A damaged one has none.
    async fn section(&self, index: usize) -> Result<Arc<Rows>> {
        let mut loaded = self.sections.lock().await;
        if let Some((_, rows)) = loaded.iter().find(|(other, _)| *other == index) {
            return Ok(rows.clone());
        }
        let Some(section) = self.generation.sections.get(index) else {
            return Ok(Arc::default());
        };
        let rows = match load_section(&self.archive, section).await {
            Err(error) if error.is_damage() => {
                self.has_damage.store(true, Ordering::Relaxed);
                Arc::default()
            }
            rows => Arc::new(rows?),
        };
        loaded.truncate(SECTIONS_MAX - 1);
        loaded.push_front((index, rows.clone()));
        Ok(rows)
    }
}
