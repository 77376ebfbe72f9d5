//! Explains failed TLS handshakes to the operator.

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage};
use std::io;

/// A sentence's end, after the name of the client.
pub fn explain(error: &io::Error) -> String {
    let inner = error.get_ref().and_then(|inner| inner.downcast_ref::<Error>());
    let Some(error) = inner else { return error.to_string() };
    match error {
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "it does not use TLS, which this port requires".into()
        }
        Error::AlertReceived(alert) => match alert {
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::CertificateUnknown => format!(
                "it does not trust this gateway's certificate ({error}): give it the CA \
                 certificate, and connect with a host name that the certificate lists"
            ),
            _ => format!("{error}"),
        },
        Error::PeerIncompatible(_) => format!("it needs TLS 1.2 or 1.3 ({error})"),
        Error::InvalidCertificate(why) => match why {
            CertificateError::UnknownIssuer => {
                "its certificate is not from a CA in tls.client_ca".into()
            }
            CertificateError::Revoked => "its certificate is revoked".into(),
            _ => format!("its certificate is refused: {error}"),
        },
        _ => error.to_string(),
    }
}
