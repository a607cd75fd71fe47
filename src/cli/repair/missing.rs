//! Tells the operator what a repaired store still lacks of its backup, and which commands bring that back.
//!
//! `backup/rescue/comparison.rs` finds it. Streams with the same remedy are printed together, so that each explanation appears once.

use std::fmt;

use crate::backup::{Comparison, Lack, LackingStream};
use crate::cli::inspect::Problem;
use crate::types::display::{printable, records};
use crate::types::name::{ContainerName, StreamName};

/// The result of a comparison with a backup. `Display` writes it for an operator.
#[derive(Debug)]
pub(crate) struct Missing {
    pub(crate) comparison: Comparison,
    /// Where the backup is, in the form of `--from`.
    pub(crate) url: String,
    /// The options that name the store and the credentials of the backup. Without them, a command would use another store.
    pub(crate) options: Vec<String>,
}

/// What brings the saved records of a stream back.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Remedy {
    Restore,
    DeleteAndRestore,
    RestoreFeed,
}

impl Remedy {
    const ALL: [Self; 3] = [Self::RestoreFeed, Self::Restore, Self::DeleteAndRestore];

    fn of(lack: Lack) -> Option<Self> {
        match lack {
            Lack::ContainerGone | Lack::Gone => Some(Self::Restore),
            Lack::NameTaken | Lack::From(_) => Some(Self::DeleteAndRestore),
            Lack::FeedRebuilt => Some(Self::RestoreFeed),
            Lack::TrimmedOrLost { .. } => None,
        }
    }

    fn heading(self) -> &'static str {
        match self {
            Self::Restore => {
                "The backup has these, and nothing shows that they were deleted. Restore them:"
            }
            Self::DeleteAndRestore => {
                "These streams lack saved records, which a repair cannot put back, because newer records may have their positions.\n\
                 Follow \"Replace a stream\" in docs/operate/repair.md for each (or remove it, if it is a feed), with this restore:"
            }
            Self::RestoreFeed => {
                "note: these feeds were built again from their streams. If you need the saved events instead, remove each feed, and restore it:"
            }
        }
    }
}

impl Missing {
    /// Whether a stream lacks saved records. A rebuilt feed does not count, because its plan has said so.
    pub(crate) fn has_losses(&self) -> bool {
        let mut streams = self.comparison.streams.values();
        streams.any(|stream| stream.lack != Lack::FeedRebuilt)
    }

    /// A command line that begins with these words, and ends with these names.
    fn command(&self, start: &[&str], names: &[&str]) -> String {
        let mut words = start.to_vec();
        words.extend(self.options.iter().map(String::as_str));
        if names.iter().any(|name| name.starts_with('-')) {
            words.push("--");
        }
        words.extend(names);
        let words: Vec<_> = words.into_iter().map(for_shell).collect();
        words.join(" ")
    }

    fn restore_command(&self, stream: &LackingStream) -> String {
        let mut words = vec!["leat", "restore", "--from", &self.url];
        words.extend(["--at", &stream.generation]);
        if let ContainerName::Bucket(_) = stream.container {
            words.push("--bucket");
        }
        let mut names = vec![stream.container.as_str()];
        // A renamed basin or bucket is restored as a whole, so that its feed and its subscriptions return, too.
        let is_renamed = stream.lack == Lack::Gone && stream.renamed_container.is_some();
        if stream.lack != Lack::ContainerGone && !is_renamed {
            names.extend(stream.name.as_ref().map(StreamName::as_str));
        }
        self.command(&words, &names)
    }

    fn write_streams(&self, f: &mut fmt::Formatter<'_>, remedy: Remedy) -> fmt::Result {
        let streams = self.comparison.streams.values();
        let mut streams = streams
            .filter(|stream| Remedy::of(stream.lack) == Some(remedy))
            .peekable();
        if streams.peek().is_some() {
            writeln!(f, "{}", remedy.heading())?;
        }
        while let Some(stream) = streams.next() {
            writeln!(f, "  {}", describe(stream))?;
            // One command restores all streams of a basin or bucket that is gone.
            let command = self.restore_command(stream);
            if streams
                .peek()
                .is_none_or(|next| self.restore_command(next) != command)
            {
                writeln!(f, "    {command}")?;
            }
        }
        Ok(())
    }

    /// Names the records that may just have been trimmed. It advises no restore, which would need the deletion of a
    /// stream that is probably healthy.
    fn write_trimmed(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut streams = self.comparison.trimmed.values();
        if streams.len() == 0 {
            return Ok(());
        }
        writeln!(
            f,
            "note: these saved records were trimmed or lost, which a rebuilt manifest cannot tell apart:"
        )?;
        streams.try_for_each(|stream| writeln!(f, "  {}", describe(stream)))?;
        let accept = self.accept_command();
        writeln!(
            f,
            "Backups keep and report them. If they were trimmed, run `{accept}`."
        )
    }

    fn accept_command(&self) -> String {
        self.command(
            &["leat", "backup", "--to", &self.url, "--accept-losses"],
            &[],
        )
    }
}

fn describe(stream: &LackingStream) -> Problem {
    let mut message = match stream.lack {
        Lack::ContainerGone | Lack::Gone => "it is gone".to_owned(),
        Lack::NameTaken => "it was lost, and a new stream has its name".to_owned(),
        Lack::From(first) => format!("saved record {first} is the first that it lacks"),
        Lack::FeedRebuilt => "it lacks saved events".to_owned(),
        Lack::TrimmedOrLost { start, end } => {
            format!(
                "{}, in generation {}",
                records(&(start..end)),
                stream.generation
            )
        }
    };
    if let Some(renamed) = &stream.renamed_container {
        message = format!("{message}; {renamed} may have newer records of it");
    }
    let name = stream.name.as_ref().map(ToString::to_string);
    Problem::new(Some(&stream.container), name, message)
}

/// A word as a POSIX shell needs it. Control characters are escaped, because they must not reach the terminal.
fn for_shell(word: &str) -> String {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_./:".contains(letter);
    if word.chars().all(is_plain) {
        return word.to_owned();
    }
    format!("'{}'", printable(word).replace('\'', r"'\''"))
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let found = &self.comparison;
        if found.lacks_generation {
            writeln!(
                f,
                "note: the backup has no complete generation of these streams, so they were not compared with it"
            )?;
        }
        if found.is_partial {
            writeln!(
                f,
                "note: a part of the backup is damaged, so some streams may not have been compared with it: \
                 run `leat generations --verify`"
            )?;
        }
        if !found.tokens.is_empty() {
            writeln!(
                f,
                "note: the store lacks these saved access tokens; issue them again, unless they were revoked:"
            )?;
        }
        for id in &found.tokens {
            writeln!(f, "  token `{}`", printable(id))?;
        }
        if !found.subscriptions.is_empty() {
            writeln!(
                f,
                "note: the store has lost these saved subscriptions; delete what is left of them, and create them again:"
            )?;
        }
        for ((container, name), position) in &found.subscriptions {
            writeln!(
                f,
                "  {container}, subscription `{name}`: it was saved at position {position}"
            )?;
        }
        self.write_trimmed(f)?;
        for remedy in Remedy::ALL {
            self.write_streams(f, remedy)?;
        }
        if !found.streams.is_empty() {
            let accept = self.accept_command();
            writeln!(f, "To give up these records instead, run `{accept}`.")?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_in_a_command_are_quoted_for_the_shell() {
        for (word, quoted) in [
            ("orders/42", "orders/42"),
            ("$all", "'$all'"),
            ("it's; rm", r"'it'\''s; rm'"),
            ("a\nb", r"'a\nb'"),
        ] {
            assert_eq!(for_shell(word), quoted);
        }
    }
}
