//! A scene: a small store or backup, and the objects in it that are mutated.
//!
//! Some objects are described by others: a ref has the size and the checksum of its chunk, for example. A mutant would
//! not get past those checks, so they are repaired, too.

use std::collections::BTreeMap;

use bytes::Bytes;
use fastrand::Rng;
use prost::Message;

use crate::storage::format::backup::{self, PackRef};
use crate::tests::fuzz::bucket::Objects;
use crate::tests::fuzz::decoders::{Decoder, decoder_of, manifests};
use crate::tests::fuzz::mutation::{mutate, mutate_equal_numbers};
use crate::tests::fuzz::tree::{BACKUP, CHUNK, Envelope, Node, directory_of, footer_of, varints};
use crate::tests::fuzz::{Tally, sandbox::START_MS};

/// Mutants that a case decodes. That is cheap, but only one of them is used.
const MUTANTS_PER_CASE: u64 = 24;
/// Most changes in the mutant that is used.
const CHANGES_MAX: usize = 6;

/// Puts a mutant into a store, and returns the key of the object that has it.
type Installer = Box<dyn Fn(&mut Objects, Bytes) -> String + Send + Sync>;

pub(super) struct Scene {
    pub(super) objects: Objects,
    pub(super) targets: Vec<Target>,
    /// The time of the last append, at which nothing has expired yet.
    pub(super) now_ms: u64,
}

/// Bytes that are mutated: an object, or a part of one.
pub(super) struct Target {
    pub(super) name: String,
    pub(super) tree: Node,
    pub(super) decode: Decoder,
    install: Installer,
}

/// The objects of a scene, with a mutant.
pub(super) struct MutatedStore {
    pub(super) objects: Objects,
    pub(super) mutant_key: String,
}

impl Scene {
    pub(super) fn new(objects: Objects, targets: Vec<Target>) -> Self {
        let arrivals = manifests(&objects).map(|manifest| manifest.log.last_arrival_ms);
        let backups = objects.keys().filter_map(|key| backup::started_ms(key));
        let last_ms = arrivals.chain(backups).filter(|ms| *ms > 0).max();
        Self {
            objects,
            targets,
            now_ms: last_ms.unwrap_or(START_MS),
        }
    }

    /// A scene in which the object with this key is mutated.
    pub(super) fn single(objects: Objects, key: &str) -> Self {
        let target = Target::object(&objects, key).expect("the fixture is an object of Leat");
        Self::new(objects, vec![target])
    }

    /// A scene in which any object is mutated.
    pub(super) fn whole(objects: Objects) -> Self {
        let targets = objects
            .keys()
            .filter_map(|key| Target::object(&objects, key))
            .collect();
        Self::new(objects, targets)
    }

    pub(super) fn is_backup(&self) -> bool {
        self.objects
            .keys()
            .any(|key| key.starts_with(backup::GENERATIONS))
    }

    /// Chooses first a kind of object, so that the many segments or chunks of a store do not get all cases.
    pub(super) fn choose(&self, rng: &mut Rng) -> &Target {
        let mut kinds = BTreeMap::<_, Vec<_>>::new();
        for target in &self.targets {
            let folder = target.name.split('/').next();
            let is_chunk = matches!(target.tree, Node::Group(Envelope::Chunk, _));
            kinds.entry((folder, is_chunk)).or_default().push(target);
        }
        let kind = rng
            .choice(kinds.into_values())
            .expect("a scene has a target");
        rng.choice(kind).unwrap()
    }

    pub(super) fn with(&self, target: &Target, mutant: Bytes) -> MutatedStore {
        let mut objects = self.objects.clone();
        let mutant_key = (target.install)(&mut objects, mutant);
        MutatedStore {
            objects,
            mutant_key,
        }
    }
}

impl Target {
    pub(super) fn new(name: &str, bytes: &Bytes, decode: Decoder, install: Installer) -> Self {
        let tree = Node::parse(bytes);
        assert_eq!(decode(&tree.encode()), Ok(()), "{name} without a change");
        Self {
            name: name.to_owned(),
            tree,
            decode,
            install,
        }
    }

    /// `None` for an object without a format, such as an entry of a catalog.
    fn object(objects: &Objects, key: &str) -> Option<Self> {
        let own_key = key.to_owned();
        let install = move |objects: &mut Objects, mutant| {
            replace(objects, &own_key, mutant);
            own_key.clone()
        };
        Some(Self::new(
            key,
            &objects[key],
            decoder_of(objects, key)?,
            Box::new(install),
        ))
    }

    /// Collects some changes that the decoder accepts. Now and then the result is a refused mutant instead, which
    /// gives repairs something to do.
    pub(super) fn mutate(&self, rng: &mut Rng) -> (Bytes, Tally) {
        let mut tally = Tally {
            mutants: MUTANTS_PER_CASE,
            accepted: 0,
        };
        let mut kept = self.tree.clone();
        let mut changes_left = rng.usize(1..=CHANGES_MAX);
        let mut refused = None;
        for _ in 0..MUTANTS_PER_CASE {
            let mut tree = kept.clone();
            let change = match rng.u8(..8) {
                0 => mutate_equal_numbers(&mut tree, rng),
                _ => mutate(&mut tree, rng),
            };
            let mutant = tree.encode();
            if (self.decode)(&mutant).is_err() {
                refused = Some((mutant, change));
                continue;
            }
            tally.accepted += 1;
            if changes_left > 0 {
                println!("  {}: {change}", self.name);
                changes_left -= 1;
                kept = tree;
            }
        }
        match refused {
            Some((mutant, change)) if rng.u8(..8) == 0 => {
                println!("  {}: {change} (refused)", self.name);
                (mutant, tally)
            }
            _ => (kept.encode(), tally),
        }
    }
}

/// Replaces an object, and repairs what other objects say about it.
pub(super) fn replace(objects: &mut Objects, key: &str, new: Bytes) {
    if let Some(directory) = key.strip_suffix(".blocks") {
        objects.insert(
            directory.to_owned(),
            directory_of(&objects[directory], &new),
        );
    }
    let descriptions = description(key, &objects[key]).zip(description(key, &new));
    objects.insert(key.to_owned(), new);
    let Some((old, new)) = descriptions.filter(|(old, new)| old != new) else {
        return;
    };
    let others: Vec<_> = objects
        .keys()
        .filter(|other| *other != key)
        .cloned()
        .collect();
    for other in others {
        let bytes = &objects[&other];
        if bytes.starts_with(BACKUP) || memchr::memmem::find(bytes, &old).is_some() {
            let mut tree = Node::parse(bytes);
            if tree.replace(&old, &new) > 0 {
                replace(objects, &other, tree.encode());
            }
        }
    }
}

/// The bytes with which a ref describes a chunk, or a generation describes a pack.
fn description(key: &str, object: &Bytes) -> Option<Vec<u8>> {
    let bytes = object.len() as u64;
    if object.starts_with(CHUNK) {
        let (footer_at, crc) = footer_of(object);
        return Some([&varints(&[footer_at as u64, bytes]), crc].concat());
    }
    let pack = PackRef {
        key: key.to_owned(),
        bytes,
        ..PackRef::default()
    };
    key.starts_with(backup::OBJECTS)
        .then(|| pack.encode_to_vec())
}
