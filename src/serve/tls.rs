//! TLS certificate of the server, and the cryptography of all TLS connections.
//!
//! Certificates are renewed while the server runs, so the files are polled, and reloaded on SIGHUP. An unusable or
//! expired certificate prevents the start. During a reload it is only logged, and the former one stays in use, which
//! also covers the moment in which only one of the two files is replaced.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime, pem::PemObject};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::{CertificateError, RootCertStore, ServerConfig, sign::CertifiedKey};
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio_rustls::TlsAcceptor;

use crate::runtime::crypto::{install_tls_provider, tls_provider};
use crate::runtime::telemetry::{CERTIFICATE_EXPIRY, CERTIFICATE_START};
use crate::runtime::text_input::read_text;
use crate::types::error::{ErrorWithCause, describe};
use crate::types::time::{Clock, rfc3339};

/// How often the files are checked for changes.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How long before the certificate expires the warnings begin.
const WARN_BEFORE_MS: u64 = 14 * DAY_MS;
const DAY_MS: u64 = 24 * 60 * 60 * 1_000;

type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// A certificate chain and its private key, which can be replaced while the server runs.
#[derive(Debug)]
pub(crate) struct Certificate {
    files: [PathBuf; 2],
    /// Content of the files when they were last loaded or refused.
    content: [Vec<u8>; 2],
    current: Arc<CurrentKey>,
    expires_at_ms: u64,
    /// When the log last warned about the expiry.
    warned_at_ms: u64,
    hangup: Signal,
    clock: Clock,
}

/// The key that new connections use.
#[derive(Debug)]
struct CurrentKey(RwLock<Arc<CertifiedKey>>);

impl ResolvesServerCert for CurrentKey {
    fn resolve(&self, _: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        Some(self.0.read().clone())
    }
}

impl Certificate {
    /// Loads a certificate chain and its private key, both in PEM. From now on, SIGHUP does not end the process.
    pub(crate) fn load(cert: PathBuf, key: PathBuf, clock: Clock) -> Result<Self, ErrorWithCause> {
        let hangup = signal(SignalKind::hangup())
            .map_err(|error| ErrorWithCause::new("cannot install the handler of SIGHUP", error))?;
        let content = [read(&cert)?, read(&key)?];
        let files = [cert, key];
        let (key, expires_at_ms) = parse(&files, &content, &clock)?;
        let current = Arc::new(CurrentKey(RwLock::new(Arc::new(key))));
        let mut loaded = Self {
            files,
            content,
            current,
            expires_at_ms,
            warned_at_ms: 0,
            hangup,
            clock,
        };
        loaded.set_gauges();
        loaded.warn_if_it_expires();
        Ok(loaded)
    }

    /// Creates the acceptor of TLS connections. It always uses the current certificate.
    pub(crate) fn acceptor(&self) -> Result<TlsAcceptor, ErrorWithCause> {
        let config = ServerConfig::builder_with_provider(Arc::new(tls_provider()))
            .with_safe_default_protocol_versions()
            .map_err(|error| ErrorWithCause::new("cannot use TLS", error))?;
        let mut config = config
            .with_no_client_auth()
            .with_cert_resolver(self.current.clone());
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Ok(TlsAcceptor::from(Arc::new(config)))
    }

    /// Loads the files again when they change and on SIGHUP, and warns before the certificate expires. Never completes.
    pub(crate) async fn maintain(mut self) {
        loop {
            // `Ok` means SIGHUP, and `Err` that the interval has passed.
            if tokio::time::timeout(CHECK_INTERVAL, self.hangup.recv())
                .await
                .is_ok()
            {
                // The files are loaded even if they are unchanged, so that the log shows the effect of the signal.
                self.content = Default::default();
            }
            match self.reload_if_changed() {
                Ok(false) => {}
                Ok(true) => {
                    let expires = rfc3339(self.expires_at_ms);
                    tracing::info!(expires, "loaded the TLS certificate again");
                }
                Err(error) => {
                    let error = describe(&error);
                    tracing::error!(
                        error,
                        "the TLS certificate was not replaced; the server uses the former one"
                    );
                }
            }
            self.warn_if_it_expires();
        }
    }

    /// Loads the files if their content has changed. Returns whether the certificate was replaced.
    fn reload_if_changed(&mut self) -> Result<bool, ErrorWithCause> {
        let [cert, key] = &self.files;
        let content = [read(cert)?, read(key)?];
        if content == self.content {
            return Ok(false);
        }
        // Remember the content before parsing, so that an error is reported once. If only one file has been replaced so
        // far, a later check sees the other one change.
        self.content = content;
        let (key, expires_at_ms) = parse(&self.files, &self.content, &self.clock)?;
        *self.current.0.write() = Arc::new(key);
        self.expires_at_ms = expires_at_ms;
        self.warned_at_ms = 0;
        self.set_gauges();
        Ok(true)
    }

    /// Publishes when the chain is valid. A scraper keeps its connection, so it would not notice the expiry itself.
    fn set_gauges(&self) {
        let valid_from_ms = self.current.0.read().cert.iter().map(valid_from_ms).max();
        metrics::gauge!(CERTIFICATE_START).set((valid_from_ms.unwrap_or(0) / 1_000) as f64);
        metrics::gauge!(CERTIFICATE_EXPIRY).set((self.expires_at_ms / 1_000) as f64);
    }

    /// Logs a warning, at most once a day, if the certificate expires soon.
    fn warn_if_it_expires(&mut self) {
        let now_ms = self.clock.local_ms();
        let is_near = self.expires_at_ms <= now_ms.saturating_add(WARN_BEFORE_MS);
        if is_near && now_ms >= self.warned_at_ms.saturating_add(DAY_MS) {
            self.warned_at_ms = now_ms;
            let expires = rfc3339(self.expires_at_ms);
            tracing::warn!(
                expires,
                "the TLS certificate expires soon or has expired: renew it"
            );
        }
    }
}

fn read(path: &Path) -> Result<Vec<u8>, ErrorWithCause> {
    let content = std::fs::read(path).map_err(|error| unusable(path, error.into()))?;
    read_text(content.as_slice(), u64::MAX)
        .map(String::into_bytes)
        .map_err(|error| unusable(path, format!("it must be in PEM; {error}").into()))
}

fn unusable(path: &Path, error: BoxError) -> ErrorWithCause {
    ErrorWithCause::new(format!("cannot use the TLS file {}", path.display()), error)
}

/// Returns the key, and when its certificate expires.
fn parse(
    [cert, key]: &[PathBuf; 2],
    [chain, private_key]: &[Vec<u8>; 2],
    clock: &Clock,
) -> Result<(CertifiedKey, u64), ErrorWithCause> {
    let chain = CertificateDer::pem_slice_iter(chain)
        .collect::<Result<Vec<_>, _>>()
        .map_err(|error| unusable(cert, error.into()))?;
    if chain.is_empty() {
        return Err(unusable(
            cert,
            "the file contains no certificate in PEM".into(),
        ));
    }
    let expires_at_ms = chain.iter().map(expires_at_ms).min().unwrap_or(u64::MAX);
    if expires_at_ms <= clock.local_ms() {
        let why = format!(
            "the certificate expired at {}: renew it",
            rfc3339(expires_at_ms)
        );
        return Err(unusable(cert, why.into()));
    }
    let private_key =
        PrivateKeyDer::from_pem_slice(private_key).map_err(|error| unusable(key, error.into()))?;
    let certified = CertifiedKey::from_der(chain, private_key, &tls_provider())
        .map_err(|error| unusable(cert, error.into()))?;
    Ok((certified, expires_at_ms))
}

/// When a certificate expires; `u64::MAX` if that is unknown.
fn expires_at_ms(cert: &CertificateDer<'_>) -> u64 {
    match verify_at(cert, u64::MAX) {
        Err(rustls::Error::InvalidCertificate(CertificateError::ExpiredContext {
            not_after,
            ..
        })) => not_after.as_secs().saturating_mul(1_000),
        _ => u64::MAX,
    }
}

/// From when on a certificate is valid; 0 if that is unknown.
fn valid_from_ms(cert: &CertificateDer<'_>) -> u64 {
    match verify_at(cert, 0) {
        Err(rustls::Error::InvalidCertificate(CertificateError::NotValidYetContext {
            not_before,
            ..
        })) => not_before.as_secs().saturating_mul(1_000),
        _ => 0,
    }
}

/// Verifies a certificate at a Unix time. The library has no function that returns the period of validity, but its
/// error names the limit that this time exceeds.
fn verify_at(cert: &CertificateDer<'_>, unix_secs: u64) -> Result<(), rustls::Error> {
    let time = UnixTime::since_unix_epoch(Duration::from_secs(unix_secs));
    let cert = ParsedCertificate::try_from(cert)?;
    verify_server_cert_signed_by_trust_anchor(&cert, &RootCertStore::empty(), &[], time, &[])
}

/// Selects `ring` for all TLS clients of this process. Repeated calls have no effect.
pub fn install_crypto() {
    install_tls_provider();
}

#[cfg(test)]
mod tests {
    use rcgen::{CertificateParams, KeyPair, date_time_ymd};

    use super::*;

    /// Writes a new certificate that is valid until the first of January.
    fn write(folder: &Path, expires_in: i32) -> [PathBuf; 2] {
        let mut params =
            CertificateParams::new(vec!["localhost".to_owned()]).expect("a valid name");
        params.not_before = date_time_ymd(2020, 1, 1);
        params.not_after = date_time_ymd(expires_in, 1, 1);
        let key = KeyPair::generate().expect("a key");
        let files = [folder.join("cert.pem"), folder.join("key.pem")];
        std::fs::write(
            &files[0],
            params.self_signed(&key).expect("a certificate").pem(),
        )
        .expect("written");
        std::fs::write(&files[1], key.serialize_pem()).expect("written");
        files
    }

    fn uses(certificate: &Certificate, key: &Arc<CertifiedKey>) -> bool {
        Arc::ptr_eq(&certificate.current.0.read(), key)
    }

    #[tokio::test]
    async fn a_certificate_is_replaced_only_by_a_valid_one() {
        let folder = tempfile::tempdir().expect("a folder");
        // 2026-07-01
        let clock = Clock::manual(1_782_864_000_000);
        let load = |[cert, key]: [PathBuf; 2]| Certificate::load(cert, key, clock.clone());
        let expired = load(write(folder.path(), 2026)).expect_err("it has expired");
        assert!(
            describe(&expired).contains("expired at 2026-01-01T00:00:00Z: renew it"),
            "{expired:?}"
        );

        let mut certificate = load(write(folder.path(), 2030)).expect("valid");
        assert_eq!(rfc3339(certificate.expires_at_ms), "2030-01-01T00:00:00Z");
        let first = certificate.current.0.read().clone();
        assert!(!certificate.reload_if_changed().expect("unchanged"));
        for _ in 0..2 {
            write(folder.path(), 2025);
            assert!(certificate.reload_if_changed().is_err());
            assert!(
                !certificate
                    .reload_if_changed()
                    .expect("the error is reported once")
            );
            assert!(uses(&certificate, &first));
        }
        write(folder.path(), 2031);
        assert!(certificate.reload_if_changed().expect("valid"));
        assert!(!uses(&certificate, &first));
    }

    #[tokio::test]
    async fn the_log_warns_once_a_day_from_14_days_before_the_expiry() {
        let folder = tempfile::tempdir().expect("a folder");
        // 16 days before the expiry.
        let clock = Clock::manual(1_798_761_600_000 - 16 * DAY_MS);
        let [cert, key] = write(folder.path(), 2027);
        let mut certificate = Certificate::load(cert, key, clock.clone()).expect("valid");
        let mut days = Vec::new();
        for day in 0..18 {
            let before = certificate.warned_at_ms;
            certificate.warn_if_it_expires();
            certificate.warn_if_it_expires();
            if certificate.warned_at_ms != before {
                days.push(day);
            }
            clock.advance_ms(DAY_MS);
        }
        assert_eq!(days, (2..18).collect::<Vec<_>>());
    }
}
