//! Compares two JSON texts without rounding their numbers (*pure*).

use std::collections::BTreeMap;

use serde_json::value::RawValue;

/// Whether two JSON texts are equal apart from white space, the order of fields and the escaping of text. `is_same_number`
/// gets each other pair of values that are written differently.
///
/// The caller must have limited the depth of both texts, because the comparison is recursive.
pub fn is_same_json(left: &str, right: &str, is_same_number: fn(&str, &str) -> bool) -> bool {
    if left == right {
        return true;
    }
    let is_same = |(left, right): (&&RawValue, &&RawValue)| {
        is_same_json(left.get(), right.get(), is_same_number)
    };
    if let Some([left, right]) = parse_both::<BTreeMap<String, &RawValue>>(left, right) {
        return left.keys().eq(right.keys()) && left.values().zip(right.values()).all(is_same);
    }
    if let Some([left, right]) = parse_both::<Vec<&RawValue>>(left, right) {
        return left.len() == right.len() && left.iter().zip(&right).all(is_same);
    }
    match parse_both::<String>(left, right) {
        Some([left, right]) => left == right,
        None => is_same_number(left, right),
    }
}

fn parse_both<'a, T: serde::Deserialize<'a>>(left: &'a str, right: &'a str) -> Option<[T; 2]> {
    Some([
        serde_json::from_str(left).ok()?,
        serde_json::from_str(right).ok()?,
    ])
}
