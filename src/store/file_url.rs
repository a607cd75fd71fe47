//! Finds the folder that the path of a `file:` URL means.
//!
//! Programs percent-encode such a path, as in `My%20Data`. But a script that writes `file://$PWD` does not, and old stores can be
//! in folders with the literal name. The wrong choice would open an empty store, so the folders that exist decide.

use std::path::{Path, PathBuf};

use percent_encoding::percent_decode_str;

use crate::runtime::notice::warn_once;

/// The decoded path, unless the literal folder exists, or more of its parents do.
pub(super) fn folder_of(path: &str) -> PathBuf {
    let literal = PathBuf::from(path);
    let Some(decoded) = decode(&literal) else {
        return literal;
    };
    let missing = missing_levels(&literal);
    if missing == 0 || missing < missing_levels(&decoded) {
        literal
    } else {
        decoded
    }
}

/// Warns if the decoded name of a folder is that of another folder.
pub(super) fn warn_if_ambiguous(folder: &Path) {
    if let Some(decoded) = decode(folder)
        && let (Ok(used), Ok(other)) = (folder.canonicalize(), decoded.canonicalize())
        && used != other
    {
        warn_once(&format!(
            "the folders `{}` and `{}` both exist, and one `file:` URL can mean either. Leat uses the first: if your data \
             is in the second, give its path instead of a URL, or move the first away",
            folder.display(),
            decoded.display()
        ));
    }
}

/// The decoded path; `None` if the path is not percent-encoded text.
fn decode(path: &Path) -> Option<PathBuf> {
    let text = path.to_str()?;
    let decoded = percent_decode_str(text).decode_utf8().ok()?;
    (decoded != text).then(|| PathBuf::from(decoded.into_owned()))
}

/// The number of folders that must be created for a path. A link to a disk that is not mounted counts as existing.
fn missing_levels(path: &Path) -> usize {
    path.ancestors()
        .take_while(|folder| folder.symlink_metadata().is_err())
        .count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_decoded_unless_its_literal_form_exists() {
        let root = tempfile::tempdir().unwrap();
        for folder in ["a b/both", "a%20b/both", "a%20b/old", "fix%2Fbug"] {
            std::fs::create_dir_all(root.path().join(folder)).unwrap();
        }
        for (given, meant) in [
            ("B%C3%BCro/a+b%2520", "Büro/a+b%20"),
            ("a%20b/new", "a b/new"),
            ("a%20b/old", "a%20b/old"),
            ("a%20b/both", "a%20b/both"),
            ("fix%2Fbug/new", "fix%2Fbug/new"),
            ("100%", "100%"),
            ("100%data", "100%data"),
        ] {
            let path = root.path().join(given);
            assert_eq!(folder_of(path.to_str().unwrap()), root.path().join(meant));
        }
    }
}
