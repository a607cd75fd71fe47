//! The cryptography behind all TLS connections of the process, and advice for a refused certificate.

use std::{error::Error, io, iter::successors};

use rustls::{CertificateError, crypto::CryptoProvider};

use crate::types::error::root_cause;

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

/// The root cause of a failed connection, with advice if the server's certificate has an unknown issuer.
pub(crate) fn explain_connection_error(error: &(dyn Error + 'static)) -> String {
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

#[cfg(test)]
pub(crate) mod tests {
    use tokio::net::TcpListener;
    use tokio_rustls::LazyConfigAcceptor;

    /// The versions of HTTP that a client offers when it calls the given URL. Its handshake then fails.
    pub(crate) async fn offered_protocols(call: impl AsyncFnOnce(String)) -> Vec<String> {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("https://{}", listener.local_addr().unwrap());
        let accept = async {
            let (socket, _) = listener.accept().await.unwrap();
            let acceptor = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), socket);
            let handshake = acceptor.await.unwrap();
            let hello = handshake.client_hello();
            let names = hello.alpn().into_iter().flatten();
            names
                .map(|name| String::from_utf8_lossy(name).into_owned())
                .collect::<Vec<_>>()
        };
        tokio::join!(accept, call(url)).0
    }
}
