//! Reads the list of breaks, and finds their places in the code.

use std::collections::BTreeSet;
use std::ops::Range;

use serde::Deserialize;

use crate::read;

/// A change that makes the product violate an invariant. `list.yaml` explains the fields.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Break {
    pub(crate) name: String,
    pub(crate) invariant: String,
    pub(crate) description: String,
    #[serde(default = "main_scenario")]
    pub(crate) test: String,
    pub(crate) survives: Option<String>,
    pub(crate) edits: Vec<Edit>,
}

/// Replaces one expression by another.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct Edit {
    pub(crate) file: String,
    function: Option<String>,
    old: String,
    pub(crate) new: String,
}

fn main_scenario() -> String {
    "simulation::seeds_pass_with::streams".to_owned()
}

pub(crate) fn load() -> Vec<Break> {
    let breaks: Vec<Break> =
        serde_saphyr::from_str(&read("tests/breaks/list.yaml")).expect("a valid list");
    let mut names = BTreeSet::new();
    for Break { name, .. } in &breaks {
        assert!(names.insert(name), "two breaks have the name `{name}`");
    }
    breaks
}

impl Break {
    /// Whether its test is a subset of the simulation, or the test through HTTP.
    pub(crate) fn has_seeds(&self) -> bool {
        self.is_tested_in("simulation") || self.is_tested_through_http()
    }

    pub(crate) fn is_tested_through_http(&self) -> bool {
        self.is_tested_in("leaving_clients")
    }

    /// The folder below `tests` that has its test.
    pub(crate) fn suite(&self) -> &'static str {
        if self.is_tested_through_http() {
            "servers"
        } else {
            "engine"
        }
    }

    /// Whether its test lies in this module of its suite, such as `feeds` or `feeds::rules`.
    pub(crate) fn is_tested_in(&self, module: &str) -> bool {
        self.test.starts_with(&format!("{module}::"))
    }
}

impl Edit {
    /// The bytes of the old expression in its file.
    pub(crate) fn find(&self) -> Result<Range<usize>, String> {
        let text = read(&self.file);
        let mut scope = 0..text.len();
        if let Some(function) = &self.function {
            let heads = ['(', '<'].map(|next| format!("fn {function}{next}"));
            let starts = heads
                .iter()
                .flat_map(|head| text.match_indices(head))
                .map(|(at, _)| at + 1);
            let start = self.only(starts, function)?;
            scope = start
                ..text[start..]
                    .find("fn ")
                    .map_or(text.len(), |length| start + length);
        }
        // Without white space and commas, so that the list does not depend on the formatting.
        let is_significant = |byte: &u8| !byte.is_ascii_whitespace() && *byte != b',';
        let (places, code): (Vec<_>, Vec<_>) = scope
            .map(|at| (at, text.as_bytes()[at]))
            .filter(|(_, byte)| is_significant(byte))
            .unzip();
        let old: Vec<_> = self.old.bytes().filter(is_significant).collect();
        let starts = code
            .windows(old.len())
            .enumerate()
            .filter(|(_, part)| *part == old)
            .map(|(at, _)| at);
        let start = self.only(starts, &self.old)?;
        Ok(places[start]..places[start + old.len() - 1] + 1)
    }

    fn only(&self, places: impl Iterator<Item = usize>, text: &str) -> Result<usize, String> {
        match places.collect::<Vec<_>>()[..] {
            [only] => Ok(only),
            ref all => Err(format!(
                "`{text}` occurs {} times in {}",
                all.len(),
                self.file
            )),
        }
    }
}
