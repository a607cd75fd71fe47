//! Random changes of a tree: extreme numbers, and dropped, doubled, swapped or added parts.

use fastrand::Rng;

use crate::storage::ranges::{METERED_BYTES_MAX, NUMBER_MAX};
use crate::tests::fuzz::tree::{Envelope, Node, block_length_index};

/// Makes one change, and returns a description of it.
pub(super) fn mutate(node: &mut Node, rng: &mut Rng) -> String {
    match node {
        Node::Varint(number) => {
            let old = std::mem::replace(number, other_number(*number, rng));
            format!("{old} becomes {number}")
        }
        Node::Raw(bytes) => {
            *bytes = other_bytes(bytes, rng).into();
            "other bytes".to_owned()
        }
        Node::Group(Envelope::Frame(fields), _) if rng.u8(..40) == 0 => {
            fields[rng.usize(1..4)] = rng.u8(..10);
            format!("header {fields:?}")
        }
        Node::Group(envelope, children) => {
            let is_scalar = matches!(**children, [Node::Varint(_) | Node::Raw(_)]);
            if children.is_empty() || !is_scalar && rng.u8(..5) == 0 {
                return rearrange(children, rng);
            }
            let index = choose(children, rng);
            let step = match children[index] {
                Node::Group(Envelope::Field(key), _) => format!("field {}", key >> 3),
                _ => format!("part {index}"),
            };
            let change = mutate(&mut children[index], rng);
            if *envelope == Envelope::Chunk {
                note_block_length(children, index);
            }
            format!("{step}, {change}")
        }
    }
}

/// Gives all numbers with one value another one. Such numbers often have to agree, as the end of a stream and its trim
/// point do, so that a decoder refuses a change of only one.
pub(super) fn mutate_equal_numbers(node: &mut Node, rng: &mut Rng) -> String {
    let mut numbers = numbers_in(node);
    let old = rng.choice(&numbers).map_or(0, |number| **number);
    let new = other_number(old, rng);
    numbers.retain(|number| **number == old);
    numbers.into_iter().for_each(|number| *number = new);
    format!("each {old} becomes {new}")
}

fn numbers_in(node: &mut Node) -> Vec<&mut u64> {
    match node {
        Node::Varint(number) => vec![number],
        Node::Raw(_) => Vec::new(),
        Node::Group(_, children) => children.iter_mut().flat_map(numbers_in).collect(),
    }
}

/// A number near the old one, or near a limit. Those in between are left out: a count of millions can be true, and a
/// repair then rightly writes as many placeholders.
pub(super) fn other_number(old: u64, rng: &mut Rng) -> u64 {
    let limits = [
        u32::MAX.into(),
        METERED_BYTES_MAX,
        1 << 63,
        NUMBER_MAX,
        u64::MAX,
    ];
    match rng.u8(..10) {
        0 => 0,
        1 => old.wrapping_add(rng.u64(1..4)),
        2 => old.wrapping_sub(rng.u64(1..4)),
        3 => rng.u64(..200),
        4 => 1 << rng.u32(32..64),
        5 | 6 => rng.choice(limits).unwrap() - rng.u64(..2),
        _ => u64::MAX,
    }
}

pub(super) fn other_bytes(old: &[u8], rng: &mut Rng) -> Vec<u8> {
    let mut bytes = old.to_vec();
    let at = rng.usize(..=bytes.len());
    match (rng.u8(..6), bytes.get_mut(at)) {
        (0, _) => bytes.clear(),
        (1, _) => bytes.truncate(at),
        (2, _) => bytes.extend_from_slice(old),
        (3 | 4, Some(byte)) => *byte ^= 1 << rng.u8(..8),
        _ => drop(bytes.splice(at..at, "é".bytes())),
    }
    bytes
}

fn rearrange(children: &mut Vec<Node>, rng: &mut Rng) -> String {
    match (rng.u8(..6), rng.choice(0..children.len())) {
        (0, Some(index)) => {
            children.remove(index);
            format!("part {index} is dropped")
        }
        (1, Some(index)) => {
            children.insert(index, children[index].clone());
            format!("part {index} is doubled")
        }
        (2, Some(index)) => {
            children[index..].rotate_left(1);
            format!("part {index} comes last")
        }
        // Protobuf leaves out the fields that are 0.
        _ => {
            let tag = rng.u64(1..=(2 * children.len() as u64 + 4));
            let value = other_number(0, rng);
            children.push(Node::field(tag, value));
            format!("field {tag} is added with {value}")
        }
    }
}

/// Prefers numbers to texts, and large groups to small ones, but not so much that a long list gets all mutations.
fn choose(children: &[Node], rng: &mut Rng) -> usize {
    let weight = |node: &Node| match node {
        Node::Raw(_) => 1,
        Node::Group(_, children) if matches!(**children, [Node::Raw(_)]) => 1,
        Node::Varint(_) => 3,
        Node::Group(_, children) => 3 * children.len().clamp(1, 5),
    };
    let mut rest = rng.usize(..children.iter().map(weight).sum::<usize>());
    for (index, child) in children.iter().enumerate() {
        match rest.checked_sub(weight(child)) {
            Some(less) => rest = less,
            None => return index,
        }
    }
    unreachable!("the choice is below the sum of the weights")
}

/// Writes the length of a changed block into the footer, so that its checksum is still found.
fn note_block_length(chunk: &mut [Node], index: usize) {
    if let [blocks @ .., Node::Group(_, footer)] = chunk
        && let Some(block) = blocks.get(index)
        && let Some(length) = footer.get_mut(block_length_index(index))
    {
        *length = Node::Varint(block.encode().len() as u64);
    }
}
