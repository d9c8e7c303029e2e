//! The contents of a listener's files, and the reasons for which others would reject them.
//!
//! A server does not know which CAs its clients trust, so the checks here need none: dates, uses,
//! names, and the intermediates. The time is an argument.

use std::{fmt, path::Path, sync::Arc};

use rustls::{
    CertificateError, Error as RustlsError, RootCertStore,
    client::{verify_server_cert_signed_by_trust_anchor, verify_server_name},
    pki_types::{CertificateDer, ServerName, UnixTime},
    server::ParsedCertificate,
};
use time::OffsetDateTime;

use crate::{
    Error, TlsFiles,
    files::{Identity, Origin, certificates, identity, provider, read, roots},
    x509::Fields,
};
use quorate_types::Duration;

/// A certificate with its intermediates and its key.
pub(crate) struct OwnCertificate {
    identity: Identity,
    /// The certificate and, in order, those of its issuers that are in the file.
    path: Vec<Fields>,
}

/// The CAs of callers.
#[derive(Debug)]
pub(crate) struct TrustedCas {
    pub(crate) roots: Arc<RootCertStore>,
    fields: Vec<Fields>,
}

impl OwnCertificate {
    pub(crate) fn read(files: &TlsFiles) -> Result<Arc<Self>, Error> {
        let cert = read(&files.cert)?;
        let key = read(&files.key)?;
        let identity =
            identity((&cert, Origin::File(&files.cert)), (&key, Origin::File(&files.key)))?;
        let mut rest = fields(&identity.chain, &files.cert)?;
        let mut path = vec![rest.remove(0)];
        // Of several certificates for one issuer, clients find the one that is still valid.
        rest.sort_by_key(|fields| fields.not_after);
        while let Some(last) = path.last().filter(|last| !last.is_self_issued())
            && let Some(issuer) = rest.iter().rposition(|fields| fields.subject == last.issuer)
        {
            path.push(rest.remove(issuer));
        }
        Ok(Arc::new(Self { identity, path }))
    }

    pub(crate) fn identity(&self) -> Identity {
        Identity { chain: self.identity.chain.clone(), key: self.identity.key.clone_key() }
    }

    /// The certificate and its intermediates.
    pub(crate) fn chain(&self) -> (&CertificateDer<'static>, &[CertificateDer<'static>]) {
        self.identity.chain.split_first().expect("a chain that was read has one at least")
    }

    /// The certificate and its intermediates. Clients use their own copy of a root.
    fn dated(&self) -> impl Iterator<Item = &Fields> {
        self.path[..1].iter().chain(self.path[1..].iter().filter(|cert| !cert.is_self_issued()))
    }

    pub(crate) fn expiry(&self) -> OffsetDateTime {
        self.dated().map(|fields| fields.not_after).min().expect("a path has one at least")
    }

    pub(crate) fn is_for(&self, host: &str) -> bool {
        let parsed = ParsedCertificate::try_from(self.chain().0).ok();
        let name = ServerName::try_from(host).ok();
        parsed.zip(name).is_some_and(|(parsed, name)| verify_server_name(&parsed, &name).is_ok())
    }

    /// Verifies the certificate as that of a server, except for its names.
    pub(crate) fn verify(
        &self,
        roots: &RootCertStore,
        now: OffsetDateTime,
    ) -> Result<(), RustlsError> {
        let (first, rest) = self.chain();
        let algorithms = provider().signature_verification_algorithms.all;
        let parsed = ParsedCertificate::try_from(first)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, roots, rest, unix(now), algorithms)
    }

    /// Why the certificate is not valid at this time.
    pub(crate) fn date_problem(&self, now: OffsetDateTime) -> Option<String> {
        self.dated().enumerate().find_map(|(index, fields)| {
            let subject = if index == 0 { "it" } else { "an intermediate" };
            Some(format!("{subject} {}", date_problem(fields, now)?))
        })
    }

    /// The other reasons for which clients that connect to `hosts` may reject it.
    pub(crate) fn problems(&self, hosts: &[String]) -> Vec<String> {
        let own = &self.path[0];
        let mut problems = Vec::new();
        let mut issuers = RootCertStore::empty();
        issuers.add_parsable_certificates(self.chain().1.iter().cloned());
        match self.verify(&issuers, own.not_before) {
            Ok(()) => {}
            Err(RustlsError::InvalidCertificate(CertificateError::UnknownIssuer))
                if issuers.is_empty() => {}
            Err(RustlsError::InvalidCertificate(
                CertificateError::UnknownIssuer | CertificateError::BadSignature,
            )) => problems.push("no other certificate in the file has signed it".to_owned()),
            Err(_) if own.is_ca => problems.push("it is the certificate of a CA".to_owned()),
            Err(error) => problems.push(format!("it is not valid for servers: {error}")),
        }
        if !own.may_sign {
            problems.push("its key usage lacks digitalSignature".to_owned());
        }
        if own.names.is_empty() {
            problems.push("it has no subject alternative name".to_owned());
        }
        let missing = hosts.iter().filter(|host| !self.is_for(host));
        problems.extend(missing.map(|host| format!("it is not valid for {host}")));
        problems
    }

    /// Why the certificate must not replace `old`. A problem of both evidently does not matter to
    /// the clients, for example because they connect through a load balancer.
    pub(crate) fn regression(&self, old: &Self, hosts: &[String]) -> Option<String> {
        let tolerated = old.problems(hosts);
        if let Some(problem) =
            self.problems(hosts).into_iter().find(|problem| !tolerated.contains(problem))
        {
            return Some(problem);
        }
        let own = &self.path[0];
        let before = &old.path[0];
        let has = |name: &String| own.names.contains(name) || self.is_for(name);
        if !before.names.is_empty() && !hosts.iter().chain(&before.names).any(has) {
            return Some(format!("it has none of the names in use, {}", before.names.join(", ")));
        }
        let top = self.path.last().expect("a path has one at least");
        let is_dropped = |cert: &Fields| cert.subject == top.issuer;
        (!top.is_self_issued() && old.dated().skip(1).any(is_dropped))
            .then(|| "the file lacks the intermediate certificate".to_owned())
    }
}

impl PartialEq for OwnCertificate {
    fn eq(&self, other: &Self) -> bool {
        self.identity.chain == other.identity.chain && self.identity.key == other.identity.key
    }
}

impl fmt::Debug for OwnCertificate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Own").field("names", &self.path[0].names).finish_non_exhaustive()
    }
}

impl TrustedCas {
    /// `None` if callers need no certificate.
    pub(crate) fn read(files: &TlsFiles) -> Result<Option<Arc<Self>>, Error> {
        let Some(path) = &files.ca else { return Ok(None) };
        let pem = read(path)?;
        let origin = Origin::File(path);
        let roots = roots(&pem, origin)?;
        Ok(Some(Arc::new(Self { roots, fields: fields(&certificates(&pem, origin)?, path)? })))
    }

    /// Why none of the certificates is a valid CA at this time.
    pub(crate) fn problem(&self, now: OffsetDateTime) -> Option<String> {
        let mut problem = "contains no certificate of a CA".to_owned();
        for ca in self.fields.iter().filter(|cert| cert.is_ca || cert.is_self_issued()) {
            // One CA with valid dates is enough, and ends the search with `None`.
            let dates = date_problem(ca, now)?;
            problem = format!("contains no valid CA: one {dates}");
        }
        Some(problem)
    }

    /// The next expiry of a CA, or the last one if all have expired.
    pub(crate) fn expiry(&self, now: OffsetDateTime) -> OffsetDateTime {
        let ends = self.fields.iter().map(|fields| fields.not_after);
        let next = ends.clone().filter(|end| *end >= now).min();
        next.or(ends.max()).expect("a file that was read has one at least")
    }
}

impl PartialEq for TrustedCas {
    fn eq(&self, other: &Self) -> bool {
        // A renewed CA differs only in its dates.
        let dates = |cert: &Fields| (cert.not_before, cert.not_after);
        self.roots.roots == other.roots.roots
            && self.fields.iter().map(dates).eq(other.fields.iter().map(dates))
    }
}

fn fields(chain: &[CertificateDer<'_>], path: &Path) -> Result<Vec<Fields>, Error> {
    let parsed: Result<_, _> = chain.iter().map(|der| Fields::parse(der)).collect();
    parsed.map_err(|_| Origin::File(path).wrong("contains a damaged certificate"))
}

fn date_problem(fields: &Fields, now: OffsetDateTime) -> Option<String> {
    if now < fields.not_before {
        return Some(format!("is not valid before {}", date(fields.not_before)));
    }
    (now > fields.not_after).then(|| format!("has expired at {}", date(fields.not_after)))
}

/// The time by the clock that rustls uses.
pub(crate) fn now() -> OffsetDateTime {
    OffsetDateTime::UNIX_EPOCH + crate::validity::since_epoch()
}

pub(crate) fn unix(at: OffsetDateTime) -> UnixTime {
    UnixTime::since_unix_epoch(Duration::from_secs(at.unix_timestamp().try_into().unwrap_or(0)))
}

/// A time in UTC as in RFC 3339.
pub(crate) fn date(at: OffsetDateTime) -> String {
    format!("{}T{:02}:{:02}:{:02}Z", at.date(), at.hour(), at.minute(), at.second())
}
