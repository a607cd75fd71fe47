//! The cryptography behind all TLS connections of the process, and advice for a refused certificate.

use std::{error::Error, io, iter::successors};

use rustls::{CertificateError, crypto::CryptoProvider};

use crate::types::error::root_cause;

/// The cryptography for a TLS configuration.
#[allow(
    deprecated,
    reason = "`ring` lacks post-quantum key exchange, but Leat also signs with it, and has only one such library"
)]
pub fn tls_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Makes [`tls_provider`] the default for TLS clients, unless the program that embeds Leat has chosen another provider.
pub fn install_tls_provider() {
    // An error means that a provider is already installed.
    let _ = tls_provider().install_default();
}

/// The root cause of a failed connection, with advice if the server's certificate has an unknown issuer.
pub fn explain_connection_error(error: &(dyn Error + 'static)) -> String {
    let why = root_cause(error);
    let tls_error = successors(Some(error), |error| cause_of(*error))
        .find_map(|error| error.downcast_ref::<rustls::Error>());
    match tls_error {
        Some(rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer)) => format!(
            "{why}: to trust a private certificate authority, set SSL_CERT_FILE to a PEM file with its certificate"
        ),
        _ => why,
    }
}

/// Like [`Error::source`], which skips the error that an [`io::Error`] wraps.
fn cause_of<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match error.downcast_ref().and_then(io::Error::get_ref) {
        Some(wrapped) => Some(wrapped),
        None => error.source(),
    }
}
