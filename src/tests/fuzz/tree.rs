//! Takes a stored object apart, and puts it together again with the right lengths and checksums.
//!
//! The parser knows the envelopes, but no schema: whatever looks like protobuf is a message, and the rest is a row of
//! varints. So a new field is mutated without a change here. A wrong guess only makes some mutations less useful.

use bytes::Bytes;
use crc32c::{crc32c, crc32c_append};
use prost::encoding::{encode_varint, encoded_len_varint};

use crate::storage::format::record::{take_field, take_varint};
use crate::storage::frame;
use crate::storage::header_fields::event_index::HASH_BITS;

const FRAME: &[u8] = b"LEAT";
pub(super) const BACKUP: &[u8] = b"LEATBAK";
pub(super) const CHUNK: &[u8] = b"LEATCHK1";
const HEADER_BYTES: usize = 12;
const TRAILER_BYTES: usize = 16;
const ID_BYTES: usize = 16;
/// Larger field numbers are taken for a sign that the bytes are no message.
const TAG_MAX: u64 = 64;

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Node {
    Varint(u64),
    Raw(Bytes),
    Group(Envelope, Vec<Node>),
}

/// What surrounds the content of a group.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) enum Envelope {
    None,
    /// A protobuf field with this key.
    Field(u64),
    /// A document with this kind, format, writer version and place.
    Frame([u8; 4]),
    /// An object of a backup with this version.
    Backup(u8),
    /// Blocks, followed by a footer.
    Chunk,
    Block,
}

impl Node {
    pub(super) fn parse(bytes: &Bytes) -> Self {
        if bytes.starts_with(CHUNK) {
            return parse_chunk(bytes);
        }
        if bytes.starts_with(BACKUP) {
            let plain = zstd::decode_all(&bytes[HEADER_BYTES..]).unwrap().into();
            return Self::Group(Envelope::Backup(bytes[BACKUP.len()]), parse_content(&plain));
        }
        if bytes.starts_with(FRAME) {
            let envelope = Envelope::Frame(bytes[4..8].try_into().unwrap());
            return Self::Group(envelope, parse_content(&bytes.slice(HEADER_BYTES..)));
        }
        Self::Group(Envelope::None, parse_content(bytes))
    }

    /// A protobuf field with a number.
    pub(super) fn field(tag: u64, value: u64) -> Self {
        Self::Group(Envelope::Field(tag << 3), vec![Self::Varint(value)])
    }

    pub(super) fn encode(&self) -> Bytes {
        concat(std::slice::from_ref(self)).into()
    }

    fn write(&self, out: &mut Vec<u8>) {
        match self {
            Self::Varint(number) => encode_varint(*number, out),
            Self::Raw(bytes) => out.extend_from_slice(bytes),
            Self::Group(envelope, children) => envelope.write(children, out),
        }
    }

    /// Replaces these bytes in the innermost groups that have them. Returns the number of replacements.
    pub(super) fn replace(&mut self, old: &[u8], new: &[u8]) -> usize {
        let Self::Group(_, children) = self else {
            return 0;
        };
        let mut content = concat(children);
        let Some(at) = memchr::memmem::find(&content, old) else {
            return 0;
        };
        let replaced = children
            .iter_mut()
            .map(|child| child.replace(old, new))
            .sum();
        if replaced > 0 {
            return replaced;
        }
        content.splice(at..at + old.len(), new.iter().copied());
        *children = vec![Self::Raw(content.into())];
        1
    }
}

impl Envelope {
    fn write(self, children: &[Node], out: &mut Vec<u8>) {
        let content = concat(children);
        let mut put = |parts: &[&[u8]]| parts.iter().for_each(|part| out.extend_from_slice(part));
        match self {
            Self::None => put(&[&content]),
            Self::Field(key) if key & 7 == 2 => {
                put(&[&varints(&[key, content.len() as u64]), &content]);
            }
            Self::Field(key) => put(&[&varints(&[key]), &content]),
            Self::Frame(fields) => {
                let crc = crc32c(&[FRAME, &fields, &content].concat());
                put(&[FRAME, &fields, &crc.to_le_bytes(), &content]);
            }
            Self::Backup(version) => {
                let compressed = zstd::bulk::compress(&content, 1).unwrap();
                let crc = crc32c_append(crc32c(&[version]), &compressed);
                put(&[BACKUP, &[version], &crc.to_le_bytes(), &compressed]);
            }
            Self::Block => put(&[&content, &crc32c(&content).to_le_bytes()]),
            Self::Chunk => {
                let footer = children.last().map(Node::encode).unwrap_or_default();
                let length = u32::try_from(footer.len()).unwrap().to_le_bytes();
                put(&[
                    CHUNK,
                    &content,
                    &length,
                    &crc32c(&footer).to_le_bytes(),
                    b"LEATEND1",
                ]);
            }
        }
    }
}

fn concat(nodes: &[Node]) -> Vec<u8> {
    let mut out = Vec::new();
    nodes.iter().for_each(|node| node.write(&mut out));
    out
}

pub(super) fn varints(numbers: &[u64]) -> Vec<u8> {
    let mut out = Vec::new();
    numbers
        .iter()
        .for_each(|number| encode_varint(*number, &mut out));
    out
}

/// The position of a chunk's footer, and its stored checksum.
pub(super) fn footer_of(chunk: &[u8]) -> (usize, &[u8]) {
    let (rest, trailer) = chunk.split_last_chunk::<TRAILER_BYTES>().unwrap();
    let length = u32::from_le_bytes(*trailer.first_chunk().unwrap());
    (rest.len() - length as usize, &trailer[4..8])
}

/// Index of a block's length among the nodes of a footer: the id and the number of blocks, then four numbers for each.
pub(super) fn block_length_index(block: usize) -> usize {
    2 + 4 * block + 1
}

fn parse_chunk(bytes: &Bytes) -> Node {
    let (footer_at, _) = footer_of(bytes);
    let mut footer = vec![Node::Raw(bytes.slice(footer_at..footer_at + ID_BYTES))];
    footer.extend(parse_varints(
        &bytes.slice(footer_at + ID_BYTES..bytes.len() - TRAILER_BYTES),
    ));
    let mut rest = bytes.slice(CHUNK.len()..footer_at);
    let mut children = Vec::new();
    while !rest.is_empty() {
        let Node::Varint(length) = footer[block_length_index(children.len())] else {
            panic!("the footer lacks the length of a block");
        };
        let block = rest.split_to(length.try_into().unwrap());
        let run = block.slice(..block.len() - size_of::<u32>());
        children.push(Node::Group(Envelope::Block, parse_varints(&run)));
    }
    children.push(Node::Group(Envelope::None, footer));
    Node::Group(Envelope::Chunk, children)
}

fn parse_content(bytes: &Bytes) -> Vec<Node> {
    if bytes.starts_with(FRAME) {
        return vec![Node::parse(bytes)];
    }
    // A pointer has an id and a whole manifest.
    if bytes
        .get(ID_BYTES..)
        .is_some_and(|rest| rest.starts_with(FRAME))
    {
        return vec![
            Node::Raw(bytes.slice(..ID_BYTES)),
            Node::parse(&bytes.slice(ID_BYTES..)),
        ];
    }
    parse_message(bytes).unwrap_or_else(|| match bytes.len() {
        // Ids and hashes.
        8 | 12 | 16 | 20 | 32 => vec![Node::Raw(bytes.clone())],
        _ => parse_varints(bytes),
    })
}

fn parse_message(bytes: &Bytes) -> Option<Vec<Node>> {
    let mut rest = &**bytes;
    let mut fields = Vec::new();
    while !rest.is_empty() {
        let key = take_shortest(&mut rest).filter(|key| (1..=TAG_MAX).contains(&(key >> 3)))?;
        let content = match key & 7 {
            0 => vec![Node::Varint(take_shortest(&mut rest)?)],
            1 => vec![Node::Raw(bytes.slice_ref(rest.split_off(..8)?))],
            2 => parse_content(&bytes.slice_ref(take_field(&mut rest)?)),
            _ => return None,
        };
        fields.push(Node::Group(Envelope::Field(key), content));
    }
    Some(fields)
}

/// Splits bytes into varints and texts.
fn parse_varints(bytes: &Bytes) -> Vec<Node> {
    let mut rest = &**bytes;
    let mut nodes = Vec::new();
    while !rest.is_empty() {
        let text = rest
            .iter()
            .take_while(|byte| matches!(byte, b' '..=b'~'))
            .count();
        if text < 4
            && let Some(number) = take_shortest(&mut rest)
        {
            nodes.push(Node::Varint(number));
        } else {
            nodes.push(Node::Raw(
                bytes.slice_ref(rest.split_off(..text.max(1)).unwrap()),
            ));
        }
    }
    nodes
}

/// Reads a varint only if writing it gives the same bytes.
fn take_shortest(rest: &mut &[u8]) -> Option<u64> {
    let mut after = *rest;
    let number = take_varint(&mut after)?;
    if encoded_len_varint(number) != rest.len() - after.len() {
        return None;
    }
    *rest = after;
    Some(number)
}

/// The directory of a divided segment whose terms are all in one block.
pub(super) fn directory_of(old: &Bytes, block: &[u8]) -> Bytes {
    let payload = frame::open_as(b'd', "directory", old).unwrap().payload;
    let (index, mut rest) = payload.split_at(ID_BYTES);
    let [start, level, shard] = [(); 3].map(|()| take_varint(&mut rest).unwrap());
    let head = varints(&[start, level, shard, 0]);
    let entry = varints(&[1 << HASH_BITS, block.len() as u64, crc32c(block).into()]);
    frame::seal_as(b'd', &[index, &head, &entry].concat())
}
