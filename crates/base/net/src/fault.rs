//! The causes of failed TLS connections, as messages and as names for metrics.
//!
//! A client receives some refusals only after its own half of the handshake is complete, as an
//! alert inside a broken connection. Therefore errors are searched down to their last cause.

use std::{error::Error as StdError, fmt, io, sync::Arc};

use rustls::{AlertDescription, CertificateError, Error, InvalidMessage, OtherError};

/// Why a TLS connection failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// The client sends plaintext or something else that is not TLS.
    Plaintext,
    /// The client uses TLS but this side does not.
    Tls,
    /// The other side does not use TLS.
    NotTls,
    /// This side uses plaintext but the other side requires TLS.
    TlsDemanded,
    /// A certificate is required, but none was presented.
    NoCertificate,
    /// The other side's certificate is not signed by a trusted CA.
    UnknownCa,
    /// The other side's certificate has expired.
    Expired,
    /// The other side's certificate is not valid yet.
    NotYetValid,
    /// The other side's certificate is for a different name than the one used to connect.
    WrongName,
    /// The other side's certificate is not for this purpose, damaged or of an unsupported kind.
    BadCertificate,
    /// The other side requires a certificate, but this side has none.
    CertificateDemanded,
    /// The other side does not trust this side's certificate.
    Distrusted,
    /// The other side reports that this side's certificate has expired.
    OwnExpired,
    /// The handshake, or the first bytes after it, took too long.
    TooSlow,
    /// The connection was closed during the handshake.
    Closed,
    /// The two sides have no protocol version in common, or one of them violates the protocol.
    Protocol,
}

impl Fault {
    /// A short name for metrics and logs.
    #[must_use]
    pub const fn name(self) -> &'static str {
        match self {
            Self::Plaintext => "plaintext",
            Self::Tls => "tls",
            Self::NotTls => "not_tls",
            Self::TlsDemanded => "tls_demanded",
            Self::NoCertificate => "no_certificate",
            Self::UnknownCa => "unknown_ca",
            Self::Expired => "expired",
            Self::NotYetValid => "not_yet_valid",
            Self::WrongName => "wrong_name",
            Self::BadCertificate => "bad_certificate",
            Self::CertificateDemanded => "certificate_demanded",
            Self::Distrusted => "distrusted",
            Self::OwnExpired => "own_expired",
            Self::TooSlow => "too_slow",
            Self::Closed => "closed",
            Self::Protocol => "protocol",
        }
    }

    /// The message for users.
    #[must_use]
    pub const fn description(self) -> &'static str {
        match self {
            Self::Plaintext => "the client does not use TLS",
            Self::Tls => "the client uses TLS but this listener does not",
            Self::NotTls => "the node does not use TLS",
            Self::TlsDemanded => "the node requires TLS",
            Self::NoCertificate => "no certificate was presented",
            Self::UnknownCa => "its certificate is not signed by a trusted CA",
            Self::Expired => "its certificate has expired",
            Self::NotYetValid => "its certificate is not valid yet",
            Self::WrongName => "its certificate is for a different name or address",
            Self::BadCertificate => "its certificate is not acceptable",
            Self::CertificateDemanded => "the node requires a client certificate",
            Self::Distrusted => "the peer does not trust the certificate presented to it",
            Self::OwnExpired => "the certificate presented to the peer has expired",
            Self::TooSlow => "the TLS handshake or the first bytes took too long",
            Self::Closed => "the connection was closed during the TLS handshake",
            Self::Protocol => "no TLS version or protocol in common",
        }
    }

    /// Whether retrying is useless until a setting or a certificate is changed.
    #[must_use]
    pub const fn stays(self) -> bool {
        !matches!(self, Self::TooSlow | Self::Closed)
    }

    /// The cause of a handshake error.
    #[must_use]
    pub(crate) fn of_handshake(error: &io::Error, accepting: bool) -> Self {
        match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            Some(error) => Self::of_tls(error, accepting),
            None => Self::Closed,
        }
    }

    /// The cause of any error of an outgoing connection; `None` if it is unrelated to TLS.
    #[must_use]
    pub fn behind(error: &(dyn StdError + 'static)) -> Option<Self> {
        let mut cause = Some(error);
        while let Some(error) = cause {
            if let Some(dialled) = error.downcast_ref::<DialError>() {
                return Some(dialled.fault);
            }
            if let Some(tls) = error.downcast_ref::<Error>() {
                return Some(Self::of_tls(tls, false));
            }
            if let Some(h2) = error.downcast_ref::<h2::Error>()
                && h2.reason() == Some(h2::Reason::INADEQUATE_SECURITY)
            {
                return Some(Self::TlsDemanded);
            }
            if let Some(fault) = Self::of_alert_text(&error.to_string()) {
                return Some(fault);
            }
            cause = error.source();
        }
        None
    }

    /// The description, with the details of the handshake if `error` or one of its causes has them.
    #[must_use]
    pub fn explain(self, error: &(dyn StdError + 'static)) -> String {
        std::iter::successors(Some(error), |&error| error.source())
            .find_map(|error| error.downcast_ref::<DialError>())
            .map_or_else(|| self.description().to_owned(), DialError::to_string)
    }

    fn of_tls(error: &Error, accepting: bool) -> Self {
        match error {
            Error::NoCertificatesPresented => Self::NoCertificate,
            Error::InvalidCertificate(error) => Self::of_certificate(error),
            Error::InvalidMessage(InvalidMessage::InvalidContentType) if accepting => {
                Self::Plaintext
            }
            Error::InvalidMessage(_) if !accepting => Self::NotTls,
            Error::AlertReceived(alert) => Self::of_alert(*alert),
            _ => Self::Protocol,
        }
    }

    const fn of_certificate(error: &CertificateError) -> Self {
        match error {
            CertificateError::Expired | CertificateError::ExpiredContext { .. } => Self::Expired,
            CertificateError::NotValidYet | CertificateError::NotValidYetContext { .. } => {
                Self::NotYetValid
            }
            // A CA with the same name but another key results in an invalid signature.
            CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::UnknownCa,
            CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. } => {
                Self::WrongName
            }
            _ => Self::BadCertificate,
        }
    }

    const fn of_alert(alert: AlertDescription) -> Self {
        match alert {
            AlertDescription::CertificateRequired | AlertDescription::NoCertificate => {
                Self::CertificateDemanded
            }
            AlertDescription::CertificateExpired => Self::OwnExpired,
            AlertDescription::UnknownCA
            | AlertDescription::BadCertificate
            | AlertDescription::DecryptError
            | AlertDescription::CertificateUnknown
            | AlertDescription::UnsupportedCertificate
            | AlertDescription::AccessDenied => Self::Distrusted,
            _ => Self::Protocol,
        }
    }

    /// h2 keeps only the text of an error that broke a connection. Such an alert may arrive long
    /// after the handshake. Therefore only alerts about certificates count: for these it is
    /// certain that no request was served. Other handshake errors keep their type.
    fn of_alert_text(text: &str) -> Option<Self> {
        let (_, name) = text.split_once("received fatal alert: ")?;
        let alerts = [
            AlertDescription::CertificateRequired,
            AlertDescription::NoCertificate,
            AlertDescription::CertificateExpired,
            AlertDescription::UnknownCA,
            AlertDescription::BadCertificate,
            AlertDescription::DecryptError,
            AlertDescription::CertificateUnknown,
            AlertDescription::UnsupportedCertificate,
            AlertDescription::AccessDenied,
        ];
        let word = name.split(|c: char| !c.is_ascii_alphanumeric()).next().unwrap_or_default();
        let alert = alerts.into_iter().find(|alert| format!("{alert:?}") == word);
        alert.map(Self::of_alert)
    }
}

/// A certificate has a key whose signatures cannot be verified.
#[derive(Debug, thiserror::Error)]
#[error("unsupported key")]
pub(crate) struct UnsupportedKey;

impl From<UnsupportedKey> for Error {
    fn from(error: UnsupportedKey) -> Self {
        CertificateError::Other(OtherError(Arc::new(error))).into()
    }
}

/// Why a listener has rejected a caller, and what its operator can do.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Diagnosis {
    pub(crate) why: &'static str,
    pub(crate) remedy: Option<&'static str>,
}

impl Diagnosis {
    pub(crate) const fn of_fault(fault: Fault) -> Self {
        let remedy = match fault {
            Fault::NoCertificate => Some(
                "give the client a certificate; if it has one, it withholds it because another CA \
                 has signed it, or because its key is not RSA, P-256, P-384 or Ed25519",
            ),
            Fault::UnknownCa => Some(
                "have it signed by a CA that this listener trusts, with an RSA key of 2048 bits or \
                 more if it uses RSA, and let the caller send the intermediate certificates",
            ),
            Fault::Expired => Some("renew it, or the intermediate certificate that has expired"),
            Fault::NotYetValid => Some("check the clocks of this node and of the CA"),
            Fault::WrongName => Some("issue it for the name in --peer-tls-name"),
            Fault::BadCertificate => Some("issue a new certificate with the default extensions"),
            _ => None,
        };
        Self { why: fault.description(), remedy }
    }

    /// Of the error of an incoming handshake.
    pub(crate) fn of_handshake(error: &io::Error) -> Self {
        let flaw = match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
            Some(Error::InvalidCertificate(error)) => flaw(error),
            _ => None,
        };
        flaw.map_or_else(
            || Self::of_fault(Fault::of_handshake(error, true)),
            |(why, remedy)| Self { why, remedy: Some(remedy) },
        )
    }
}

/// What is wrong with a certificate of an unacceptable kind, and the remedy.
pub(crate) fn flaw(error: &CertificateError) -> Option<(&'static str, &'static str)> {
    const PURPOSE: (&str, &str) = (
        "its extended key usage lacks clientAuth; anyExtendedKeyUsage does not count",
        "issue it, and each intermediate certificate, with extendedKeyUsage=clientAuth",
    );
    Some(match error {
        CertificateError::InvalidPurpose | CertificateError::InvalidPurposeContext { .. } => {
            PURPOSE
        }
        CertificateError::UnsupportedSignatureAlgorithmContext { .. }
        | CertificateError::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => (
            "its CA has signed it with an unsupported algorithm, such as SHA-1 or P-521",
            "sign it with SHA-256 or SHA-384, by a CA whose key is RSA, P-256, P-384 or Ed25519",
        ),
        CertificateError::Other(OtherError(inner)) if inner.is::<UnsupportedKey>() => (
            "its key is of an unsupported kind, such as P-521, Ed448 or RSA below 2048 bits",
            "issue it for a new key: RSA of 2048 to 8192 bits, P-256, P-384 or Ed25519",
        ),
        // rustls passes these errors of webpki on without a type of its own.
        CertificateError::Other(other) => match other.to_string().as_str() {
            "UnsupportedCertVersion" => (
                "its certificate has X.509 version 1",
                "sign it again with an extension, which makes it version 3: pass `openssl x509 \
                 -req` an -extfile with extendedKeyUsage=clientAuth",
            ),
            "CaUsedAsEndEntity" => (
                "its certificate is that of a CA",
                "let the CA issue a certificate for the caller, with basicConstraints=CA:FALSE",
            ),
            "EndEntityUsedAsCa" | "PathLenConstraintViolated" | "NameConstraintViolation" => (
                "its issuer may not sign it, by its basic constraints or name constraints",
                "have it signed by a CA whose constraints allow it",
            ),
            "UnsupportedCriticalExtension" => (
                "its certificate has an unknown critical extension",
                "issue it without that extension, or do not mark it as critical",
            ),
            "EmptyEkuExtension" => PURPOSE,
            _ => return None,
        },
        _ => return None,
    })
}

/// A failed handshake of an outgoing connection.
#[derive(Debug)]
pub(super) struct DialError {
    pub(super) fault: Fault,
    pub(super) detail: String,
}

impl StdError for DialError {}

impl fmt::Display for DialError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.fault {
            Fault::WrongName | Fault::BadCertificate | Fault::Protocol => {
                write!(f, "{}: {}", self.fault.description(), self.detail)
            }
            fault => f.write_str(fault.description()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_alert_is_known_by_its_type_and_by_its_text_alone() {
        let error = Error::AlertReceived(AlertDescription::CertificateRequired);
        assert_eq!(Fault::behind(&error), Some(Fault::CertificateDemanded));
        let error = Error::AlertReceived(AlertDescription::ProtocolVersion);
        assert_eq!(Fault::behind(&error), Some(Fault::Protocol));
        for (alert, fault) in [
            (AlertDescription::CertificateRequired, Some(Fault::CertificateDemanded)),
            (AlertDescription::CertificateExpired, Some(Fault::OwnExpired)),
            (AlertDescription::UnknownCA, Some(Fault::Distrusted)),
            // These may break a connection that has carried requests.
            (AlertDescription::BadRecordMac, None),
            (AlertDescription::InternalError, None),
        ] {
            let text = Error::AlertReceived(alert).to_string();
            let broken = io::Error::other(format!("connection error: {text}"));
            assert_eq!(Fault::behind(&broken), fault, "{text}");
        }
        assert_eq!(Fault::behind(&io::Error::other("broken pipe")), None);
    }
}
