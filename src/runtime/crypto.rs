//! The cryptography behind all TLS connections of the process.

use rustls::crypto::CryptoProvider;

#[allow(
    deprecated,
    reason = "`ring` lacks post-quantum key exchange, but Leat also signs with it, and has only one such library"
)]
pub(crate) fn tls_provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// Makes [`tls_provider`] the default for TLS clients, unless the program that embeds Leat has chosen another provider.
pub(crate) fn install_tls_provider() {
    // An error means that a provider is already installed.
    let _ = tls_provider().install_default();
}
