//! Loads the root token from a variable, file or AWS Secrets Manager.
//!
//! A file or secret is read again from time to time, and may hold two tokens, so that a token can be rotated without
//! downtime. A removed token stays valid until the next read. If the first read fails or finds only comments, the
//! process does not start.

use std::{path::PathBuf, time::Duration};

use async_trait::async_trait;

use crate::api::{Auth, RootToken, TokenSource, TokenText, Tokens};
use crate::engine::hedged;
use crate::runtime::text_input::read_text;
use crate::store::read_secret;
use crate::types::{error::ErrorWithCause, time::Clock};

/// Time within which a change of the file takes effect.
const FILE_AGE_MAX: Duration = Duration::from_secs(1);
/// Time within which a change of the secret takes effect. Reading it costs money.
const SECRET_AGE_MAX: Duration = Duration::from_secs(60);
/// Time without a response after which the secret is requested a second time.
const SECRET_HEDGE_AFTER: Duration = Duration::from_millis(250);

/// Who can send requests.
#[derive(Debug)]
pub(crate) enum AuthConfig {
    /// Everyone who can reach the process, which has no token, and listens on a loopback address.
    Local,
    /// Everyone who can reach the process, also through a proxy: `--auth none`.
    Open,
    /// Clients with the root token in `LEAT_ROOT_TOKEN`.
    Token(RootToken),
    /// Clients with the root token in this file.
    TokenFile(PathBuf),
    /// Clients with the root token in this secret of AWS Secrets Manager.
    TokenSecret(String),
}

impl AuthConfig {
    /// How a command in a shell gets the root token.
    #[must_use]
    pub(crate) fn in_shell(&self) -> String {
        match self {
            Self::TokenFile(path) => format!("$(cat '{}')", path.display()),
            Self::Local | Self::Open | Self::Token(_) | Self::TokenSecret(_) => {
                "$LEAT_ROOT_TOKEN".to_owned()
            }
        }
    }
}

/// Loads the root token. Later changes of its file or secret take effect without another call.
pub(crate) async fn load(config: AuthConfig) -> Result<Auth, ErrorWithCause> {
    let root = match config {
        AuthConfig::Local | AuthConfig::Open => return Ok(Auth::Open),
        AuthConfig::Token(token) => token,
        AuthConfig::TokenFile(path) => {
            // A pipe can be read only once.
            let age_max = if path.is_file() {
                FILE_AGE_MAX
            } else {
                Duration::MAX
            };
            RootToken::load(File { path, age_max }, Clock::system()).await?
        }
        AuthConfig::TokenSecret(id) => RootToken::load(Secret { id }, Clock::system()).await?,
    };
    if root.known().iter().next().is_none() {
        return Err(ErrorWithCause::new(
            "there is no root token",
            "all lines of its file or secret begin with `#`, which marks a comment: add a line with a token",
        ));
    }
    Ok(Auth::Token(root))
}

/// Reloads the root token between the requests of a server or a Web Function.
pub(crate) async fn maintain(auth: Auth) {
    if let Auth::Token(root) = auth {
        root.maintain().await;
    }
}

struct File {
    path: PathBuf,
    age_max: Duration,
}

#[async_trait]
impl TokenSource for File {
    async fn read(&self) -> Result<Tokens, ErrorWithCause> {
        let origin = self.path.display().to_string();
        let bytes = tokio::fs::read(&self.path).await.map_err(|error| {
            ErrorWithCause::new(
                format!("cannot read the root token from {origin} (--root-token-file)"),
                error,
            )
        })?;
        parse(&origin, &bytes)
    }

    fn age_max(&self) -> Duration {
        self.age_max
    }
}

struct Secret {
    id: String,
}

#[async_trait]
impl TokenSource for Secret {
    async fn read(&self) -> Result<Tokens, ErrorWithCause> {
        let origin = format!("the secret `{}`", self.id);
        let read = hedged(SECRET_HEDGE_AFTER, || read_secret(&self.id));
        let text = read.await.map_err(|error| {
            let permission = "secretsmanager:GetSecretValue";
            let message = format!(
                "cannot read the root token from {origin}, which needs the permission {permission}"
            );
            ErrorWithCause::new(message, error)
        })?;
        parse(&origin, text.as_bytes())
    }

    fn age_max(&self) -> Duration {
        SECRET_AGE_MAX
    }
}

/// Parses up to two lines with a token each. Lines that begin with `#` are comments, so commenting a token out revokes it.
/// An empty text is an error, because a file that is being rewritten looks the same.
fn parse(origin: &str, bytes: &[u8]) -> Result<Tokens, ErrorWithCause> {
    let invalid =
        |why: String| ErrorWithCause::new(format!("the root token from {origin} is invalid"), why);
    let text = read_text(bytes, u64::MAX).map_err(|error| invalid(error.to_string()))?;
    let lines: Vec<_> = text
        .split(['\r', '\n'])
        .map(str::trim)
        .filter(|line| !line.is_empty() && !line.starts_with('#'))
        .collect();
    if text.trim().is_empty() || lines.len() > 2 {
        return Err(invalid(format!(
            "there must be one or two lines with a token, got {}",
            lines.len()
        )));
    }
    let tokens: Result<_, _> = lines.into_iter().map(TokenText::new).collect();
    tokens
        .map(Tokens)
        .map_err(|error| invalid(error.to_string()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::error::describe;

    const OLD: &str = "the-old-root-token";
    const NEW: &str = "the-new-root-token";

    #[track_caller]
    fn assert_tokens(bytes: &[u8], expected: &[&str]) {
        let expected: Vec<_> = expected
            .iter()
            .map(|text| TokenText::new(text).unwrap())
            .collect();
        assert!(
            parse("f", bytes).unwrap().iter().eq(&expected),
            "{}",
            bytes.escape_ascii()
        );
    }

    #[test]
    fn byte_order_marks_and_line_ends_are_not_part_of_a_token() {
        for end in ["\n", "\r\n", "\r", " \t\n\n"] {
            for tokens in [&[OLD][..], &[OLD, NEW]] {
                assert_tokens(tokens.join(end).as_bytes(), tokens);
                let text = format!("\u{feff}{}{end}", tokens.join(end));
                assert_tokens(text.as_bytes(), tokens);
                for order in [u16::to_le_bytes, u16::to_be_bytes] {
                    assert_tokens(
                        &text.encode_utf16().flat_map(order).collect::<Vec<_>>(),
                        tokens,
                    );
                }
            }
        }
    }

    #[test]
    fn a_comment_is_no_token() {
        assert_tokens(format!("#{OLD}\n# since May\n{NEW}\n").as_bytes(), &[NEW]);
        for comments in ["#{}", " # {}\r\n", "\u{feff}#{}\n#{}\n\n"] {
            assert_tokens(comments.replace("{}", OLD).as_bytes(), &[]);
        }
        assert_tokens(b"0123456789#abcdef\n", &["0123456789#abcdef"]);
    }

    #[tokio::test(start_paused = true)]
    async fn commenting_out_the_last_token_revokes_it_and_stops_a_start() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let start = || load(AuthConfig::TokenFile(file.path().into()));
        tokio::fs::write(file.path(), OLD).await.unwrap();
        let (auth, peer) = (start().await.unwrap(), start().await.unwrap());
        let Auth::Token(root) = &auth else {
            panic!("the file has a token");
        };
        for (text, is_valid) in [
            ("", true),
            (&*format!("#{OLD}"), false),
            ("", false),
            (OLD, true),
        ] {
            tokio::fs::write(file.path(), text).await.unwrap();
            tokio::time::sleep(FILE_AGE_MAX).await;
            let found = root.current().await.find(OLD.as_bytes());
            assert_eq!(found.is_some(), is_valid, "{text}");
            let signed_by = |signer: &Auth| signer.signing_key().sign(b"m");
            assert_eq!(auth.has_signed(b"m", &signed_by(&peer)), is_valid);
            assert_eq!(peer.has_signed(b"m", &signed_by(&auth)), is_valid);
            assert!(!Auth::Open.has_signed(b"m", &signed_by(&auth)));
        }
        tokio::fs::write(file.path(), format!("#{OLD}"))
            .await
            .unwrap();
        let error = describe(&start().await.unwrap_err());
        assert!(
            error.contains("begin with `#`") && !error.contains(OLD),
            "{error}"
        );
    }

    #[test]
    fn an_error_names_the_cause_but_no_token() {
        for (text, cause) in [
            ("\n".to_owned(), "one or two lines with a token, got 0"),
            ([OLD; 3].join("\n"), "got 3"),
            (format!("{OLD} {NEW}"), "without spaces"),
            (format!("{OLD}\nshort"), "16 to 4096"),
        ] {
            let error = describe(&parse("f", text.as_bytes()).err().unwrap());
            assert!(error.contains(cause) && !error.contains(OLD), "{error}");
        }
    }

    #[tokio::test]
    async fn a_server_with_two_tokens_trusts_servers_with_either() {
        let with = async |tokens: &[&str]| {
            let file = tempfile::NamedTempFile::new().unwrap();
            tokio::fs::write(file.path(), tokens.join("\n"))
                .await
                .unwrap();
            load(AuthConfig::TokenFile(file.path().into()))
                .await
                .unwrap()
        };
        let before = with(&[OLD]).await;
        let during = with(&[OLD, NEW]).await;
        let after = with(&[NEW]).await;
        let trusts =
            |own: &Auth, other: &Auth| own.has_signed(b"m", &other.signing_key().sign(b"m"));
        assert!(trusts(&before, &during) && trusts(&during, &before) && trusts(&during, &after));
        assert!(!trusts(&after, &before));
    }
}
