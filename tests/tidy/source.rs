//! Finds all paths in a Rust file, except those in comments, strings and tests.

use std::collections::BTreeMap;

use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};

/// A source file. Lines are numbered from 1.
#[derive(Clone, Debug)]
pub struct Source {
    /// Relative to the crate, such as `src/api/s2/wire.rs`.
    pub path: String,
    /// The whole text.
    pub text: String,
    /// The module: `["api", "s2", "wire"]`; empty for `lib.rs` and `main.rs`.
    pub module: Vec<String>,
    /// The files that this one declares as tests: `#[cfg(test)] mod name;`, perhaps with a `#[path]`.
    pub test_files: Vec<String>,
    /// The code without comments and test items.
    pub tokens: Vec<Token>,
}

/// An identifier, a literal or a sign.
#[derive(Clone, Debug)]
pub struct Token {
    /// Line number.
    pub line: usize,
    /// Text. A string has its quotes.
    pub text: String,
}

/// A path in the code.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Named {
    /// Line number.
    pub line: usize,
    /// Segments. Paths with `self` and `super` are made absolute and begin with `crate`.
    pub segments: Vec<String>,
}

impl Source {
    /// Parses a file.
    pub fn new(path: &str, text: &str) -> Self {
        let module = path
            .trim_start_matches("src/")
            .trim_end_matches(".rs")
            .split('/');
        let module = module
            .filter(|part| !matches!(*part, "mod" | "lib" | "main"))
            .map(str::to_owned);
        let mut all = Vec::new();
        let mut tokens = Vec::new();
        let mut test_files = Vec::new();
        flatten(
            text.parse()
                .unwrap_or_else(|error| panic!("{path}: {error}")),
            &mut all,
        );
        let mut rest = all.as_slice();
        while let Some((token, after)) = rest.split_first() {
            if let Some(item) = after_texts(rest, &["#", "[", "cfg", "(", "test", ")", "]"]) {
                test_files.extend(test_file(path, item));
                rest = after_item(item);
            } else {
                tokens.push(token.clone());
                rest = after;
            }
        }
        Self {
            path: path.to_owned(),
            text: text.to_owned(),
            module: module.collect(),
            test_files,
            tokens,
        }
    }

    /// The top-level module, or `lib`/`main` for the roots.
    pub fn top(&self) -> &str {
        match self.module.first() {
            Some(top) => top,
            None => self.path.trim_start_matches("src/").trim_end_matches(".rs"),
        }
    }

    /// The lines of code, without spaces.
    pub fn code(&self) -> BTreeMap<usize, String> {
        let mut lines: BTreeMap<usize, String> = BTreeMap::new();
        for Token { line, text } in &self.tokens {
            lines.entry(*line).or_default().push_str(text);
        }
        lines
    }

    /// All paths with at least two segments, and all imports.
    pub fn paths(&self) -> Vec<Named> {
        let mut found = Vec::new();
        let mut rest = self.tokens.as_slice();
        while let Some((token, after)) = rest.split_first() {
            rest = after;
            if token.text == "use" {
                rest = self.expand(after, &mut found);
            } else if let Some(inner) =
                after_texts(after, &["(", "in"]).filter(|_| token.text == "pub")
            {
                // `pub(in path)` imports nothing.
                rest = &inner[inner.iter().take_while(|token| token.text != ")").count()..];
            } else if is_name(token) {
                let mut segments = vec![token.text.clone()];
                while let [sign, name, after @ ..] = rest
                    && sign.text == "::"
                {
                    // After `::<T>`, no new path begins.
                    segments.extend(is_name(name).then(|| name.text.clone()));
                    rest = after;
                }
                if segments.len() > 1 {
                    found.push(self.named(token.line, segments));
                }
            }
        }
        found
    }

    /// Expands a use tree: `a::{b, c::d}` is `a::b` and `a::c::d`. Returns the tokens after it.
    fn expand<'a>(&self, tree: &'a [Token], found: &mut Vec<Named>) -> &'a [Token] {
        let mut prefixes = vec![Vec::new()];
        let mut path = Vec::new();
        let mut line = 0;
        for (index, token) in tree.iter().enumerate() {
            let prefix = prefixes.last().cloned().unwrap_or_default();
            match token.text.as_str() {
                "::" => {}
                "{" => prefixes.push([prefix, std::mem::take(&mut path)].concat()),
                end @ ("," | "}" | ";") => {
                    // The new name after `as` does not matter.
                    let named = path.split(|name| name == "as").next().unwrap_or_default();
                    if !named.is_empty() {
                        found.push(self.named(line, [&prefix[..], named].concat()));
                    }
                    path.clear();
                    match end {
                        "}" => drop(prefixes.pop()),
                        ";" => return &tree[index + 1..],
                        _ => {}
                    }
                }
                name => {
                    line = if path.is_empty() { token.line } else { line };
                    path.push(name.to_owned());
                }
            }
        }
        &[]
    }

    /// Makes `self`, `super` and, in `main.rs`, `leat` absolute.
    fn named(&self, line: usize, segments: Vec<String>) -> Named {
        let supers = segments
            .iter()
            .take_while(|segment| *segment == "super")
            .count();
        let base = match segments[0].as_str() {
            "leat" if self.path == "src/main.rs" => &[][..],
            "self" => &self.module[..],
            "super" => &self.module[..self.module.len().saturating_sub(supers)],
            _ => return Named { line, segments },
        };
        let segments = [&["crate".to_owned()], base, &segments[supers.max(1)..]].concat();
        Named { line, segments }
    }
}

fn is_name(token: &Token) -> bool {
    token
        .text
        .starts_with(|c: char| c.is_alphabetic() || c == '_')
        && token.text.chars().all(|c| c.is_alphanumeric() || c == '_')
}

/// Adds all tokens of a stream, without documentation comments.
fn flatten(stream: TokenStream, out: &mut Vec<Token>) {
    let mut is_joint = false;
    for tree in stream {
        let line = tree.span().start().line;
        match tree {
            TokenTree::Group(group) => {
                let is_comment = group.delimiter() == Delimiter::Bracket
                    && group
                        .stream()
                        .into_iter()
                        .next()
                        .is_some_and(|first| first.to_string() == "doc");
                if is_comment {
                    while out
                        .last()
                        .is_some_and(|token| matches!(token.text.as_str(), "#" | "!"))
                    {
                        out.pop();
                    }
                    continue;
                }
                let (open, close) = match group.delimiter() {
                    Delimiter::Brace => ("{", "}"),
                    Delimiter::Bracket => ("[", "]"),
                    Delimiter::Parenthesis => ("(", ")"),
                    Delimiter::None => ("", ""),
                };
                out.push(Token {
                    line,
                    text: open.to_owned(),
                });
                flatten(group.stream(), out);
                out.push(Token {
                    line: group.span_close().start().line,
                    text: close.to_owned(),
                });
            }
            TokenTree::Punct(sign) => {
                match out
                    .last_mut()
                    .filter(|last| is_joint && last.text == ":" && sign.as_char() == ':')
                {
                    Some(last) => last.text = "::".to_owned(),
                    None => out.push(Token {
                        line,
                        text: sign.to_string(),
                    }),
                }
                is_joint = sign.spacing() == Spacing::Joint;
            }
            TokenTree::Ident(_) | TokenTree::Literal(_) => out.push(Token {
                line,
                text: tree.to_string(),
            }),
        }
    }
}

/// The tokens after these texts, if `tokens` begin with them.
fn after_texts<'a>(tokens: &'a [Token], texts: &[&str]) -> Option<&'a [Token]> {
    let (start, rest) = tokens.split_at_checked(texts.len())?;
    start
        .iter()
        .map(|token| token.text.as_str())
        .eq(texts.iter().copied())
        .then_some(rest)
}

/// The tokens after an item, which ends at its closing brace or at a `;` outside braces.
fn after_item(tokens: &[Token]) -> &[Token] {
    let mut depth = 0;
    for (index, token) in tokens.iter().enumerate() {
        match token.text.as_str() {
            "{" => depth += 1,
            "}" => depth -= 1,
            ";" => {}
            _ => continue,
        }
        if depth == 0 {
            return &tokens[index + 1..];
        }
    }
    &[]
}

/// The file that `mod name;` declares in the file at `path`.
fn test_file(path: &str, item: &[Token]) -> Option<String> {
    let folder = path.rsplit_once('/').map_or("", |(folder, _)| folder);
    // The submodules of `mod.rs`, `lib.rs` and `main.rs` are in the same folder; those of `a.rs` are in `a/`.
    let is_root = ["mod.rs", "lib.rs", "main.rs"]
        .iter()
        .any(|name| path.ends_with(name));
    let children = if is_root {
        folder
    } else {
        path.trim_end_matches(".rs")
    };
    if let Some([file, ..]) = after_texts(item, &["#", "[", "path", "="]) {
        return Some(format!("{folder}/{}", file.text.trim_matches('"')));
    }
    match after_texts(item, &["mod"])? {
        [name, end, ..] if end.text == ";" => Some(format!("{children}/{}.rs", name.text)),
        _ => None,
    }
}
