//! Tests of reloading: each kind of listener with each kind of new file, at chosen times.

use std::{
    fs,
    sync::{Arc, Mutex},
};

use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType,
    ExtendedKeyUsagePurpose::{ClientAuth, ServerAuth},
    IsCa, KeyPair, KeyUsagePurpose,
};
use tempfile::TempDir;
use time::{Duration, OffsetDateTime};

use crate::{Meter, Tls, TlsFiles, bundle::now};

type Ca = CertifiedIssuer<'static, KeyPair>;
type Change = fn(&mut CertificateParams);

/// A certificate and its key in PEM.
type Pair = (String, String);

#[derive(Clone, Copy, Debug, PartialEq)]
enum Kind {
    Clients,
    Browsers,
    Peers,
}

const KINDS: [Kind; 3] = [Kind::Clients, Kind::Browsers, Kind::Peers];
const HOST: &str = "10.0.0.1";

const EXPIRED: Change = |params| params.not_after = now() - Duration::days(1);
const TOMORROW: Change = |params| params.not_before = now() + Duration::days(1);

fn ca_params(name: &str, change: Change) -> (CertificateParams, KeyPair) {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    change(&mut params);
    (params, KeyPair::generate().unwrap())
}

fn root(name: &str, change: Change) -> Ca {
    let (params, key) = ca_params(name, change);
    CertifiedIssuer::self_signed(params, key).unwrap()
}

fn intermediate(parent: &Ca, change: Change) -> Ca {
    let (params, key) = ca_params("intermediate", change);
    CertifiedIssuer::signed_by(params, key, parent).unwrap()
}

fn named(params: &mut CertificateParams, names: &[&str]) {
    let names: Vec<_> = names.iter().map(|name| (*name).to_owned()).collect();
    params.subject_alt_names = CertificateParams::new(names).unwrap().subject_alt_names;
}

/// A certificate of `ca`, followed by `chain`.
fn sign(ca: &Ca, chain: &[&Ca], change: Change) -> Pair {
    let mut params = CertificateParams::default();
    named(&mut params, &[HOST, "node.example"]);
    change(&mut params);
    let key = KeyPair::generate().unwrap();
    let chain: String = chain.iter().map(|ca| ca.pem()).collect();
    (params.signed_by(&key, ca).unwrap().pem() + &chain, key.serialize_pem())
}

/// The results of reloads, and the last expiry of the certificate and of the CAs.
#[derive(Debug, Default)]
struct Seen(Mutex<(Vec<bool>, [i64; 2])>);

impl Meter for Seen {
    fn opened(&self, _: &'static str) {}

    fn closed(&self, _: &'static str) {}

    fn refused(&self, _: &'static str) {}

    fn handshake_failed(&self, _: &'static str, _: &'static str) {}

    fn certificates_reloaded(&self, _: &'static str, accepted: bool) {
        self.0.lock().unwrap().0.push(accepted);
    }

    fn certificate_expires(&self, _: &'static str, file: &'static str, at: i64) {
        self.0.lock().unwrap().1[usize::from(file == "ca")] = at;
    }
}

struct Listener {
    _dir: TempDir,
    tls: Arc<Tls>,
    seen: Seen,
}

impl Listener {
    fn new(kind: Kind, pair: &Pair, ca: &Ca) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let [cert, key, ca] =
            [("cert", &pair.0), ("key", &pair.1), ("ca", &ca.pem())].map(|file| {
                fs::write(dir.path().join(file.0), file.1).unwrap();
                dir.path().join(file.0)
            });
        let (files, hosts) = (TlsFiles { cert, key, ca: Some(ca) }, vec![HOST.to_owned()]);
        let tls = match kind {
            Kind::Clients => Tls::for_clients(files, hosts),
            Kind::Browsers => Tls::for_browsers(files, hosts),
            Kind::Peers => Tls::for_peers(files, hosts, None),
        };
        Self { _dir: dir, tls: tls.unwrap(), seen: Seen::default() }
    }

    /// Replaces the file `cert`, `key` or `ca` by a rename.
    fn write(&self, file: &str, text: &str) -> &Self {
        let new = self.tls.files().cert.with_file_name("new");
        fs::write(&new, text).unwrap();
        fs::rename(&new, new.with_file_name(file)).unwrap();
        self
    }

    fn write_pair(&self, pair: &Pair) -> &Self {
        self.write("cert", &pair.0).write("key", &pair.1)
    }

    /// Checks the files a few times, so many days from now. Returns the results of the reloads.
    fn check_files(&self, days: i64) -> Vec<bool> {
        for _ in 0..4 {
            self.tls.check_files(&self.seen, now() + Duration::days(days));
        }
        std::mem::take(&mut self.seen.0.lock().unwrap().0)
    }

    /// The years in which the certificate and the CAs in use expire.
    fn years(&self) -> [i32; 2] {
        let expiries = self.seen.0.lock().unwrap().1;
        expiries.map(|at| OffsetDateTime::from_unix_timestamp(at).unwrap().year())
    }
}

const UNTIL_3000: Change = |params| params.not_after = rcgen::date_time_ymd(3000, 1, 1);

#[test]
fn a_working_certificate_is_replaced_only_by_one_that_works() {
    let top = root("root", |_| ());
    let (ca, late, early) =
        (intermediate(&top, |_| ()), intermediate(&top, EXPIRED), intermediate(&top, TOMORROW));
    let (stranger, good) = (root("stranger", |_| ()), sign(&ca, &[&ca], |_| ()));
    let leaf = |change| sign(&ca, &[&ca], change);
    let torn = good.0[..good.0.len() - 99].to_owned();
    // Whether it works for clients, and for peers.
    let cases = [
        ("renewed", leaf(|_| ()), true, true),
        ("with the root", sign(&ca, &[&ca, &top], |_| ()), true, true),
        ("from the root", sign(&top, &[], |_| ()), true, true),
        ("a spare expired intermediate", sign(&ca, &[&late, &ca], |_| ()), true, true),
        ("only the address", leaf(|params| named(params, &[HOST])), true, true),
        (
            "both uses",
            leaf(|params| params.extended_key_usages = vec![ServerAuth, ClientAuth]),
            true,
            true,
        ),
        ("for servers", leaf(|params| params.extended_key_usages = vec![ServerAuth]), true, false),
        ("for clients", leaf(|params| params.extended_key_usages = vec![ClientAuth]), false, false),
        (
            "no signatures",
            leaf(|params| params.key_usages = vec![KeyUsagePurpose::CrlSign]),
            false,
            true,
        ),
        ("another CA", sign(&stranger, &[], |_| ()), true, false),
        ("expired", leaf(EXPIRED), false, false),
        ("not yet valid", leaf(TOMORROW), false, false),
        ("no name", leaf(|params| named(params, &[])), false, false),
        (
            "another address",
            leaf(|params| named(params, &["10.0.0.2", "node.example"])),
            false,
            false,
        ),
        (
            "a CA",
            leaf(|params| params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained)),
            false,
            false,
        ),
        ("no intermediate", sign(&ca, &[], |_| ()), false, false),
        ("a wrong intermediate", sign(&ca, &[&stranger], |_| ()), false, false),
        ("a namesake of the intermediate", sign(&late, &[&ca], |_| ()), false, false),
        ("an expired intermediate", sign(&late, &[&late], |_| ()), false, false),
        ("an early intermediate", sign(&early, &[&early], |_| ()), false, false),
        ("another key", (leaf(|_| ()).0, good.1.clone()), false, false),
        ("torn", (torn, good.1.clone()), false, false),
        ("empty", (String::new(), good.1.clone()), false, false),
    ];
    for kind in KINDS {
        for (what, pair, for_clients, for_peers) in &cases {
            let works = if kind == Kind::Peers { *for_peers } else { *for_clients };
            let listener = Listener::new(kind, &good, &top);
            let old = listener.tls.server();
            assert_eq!(listener.write_pair(pair).check_files(0), [works], "{kind:?}: {what}");
            assert_eq!(Arc::ptr_eq(&listener.tls.server(), &old), !works, "{kind:?}: {what}");
            assert_eq!(
                listener.write_pair(&leaf(|_| ())).check_files(0),
                [true],
                "{kind:?}: {what}"
            );
        }
    }
}

#[test]
fn a_certificate_for_a_load_balancer_is_renewed_but_keeps_a_name() {
    let ca = root("root", |_| ());
    let listener =
        Listener::new(Kind::Clients, &sign(&ca, &[], |params| named(params, &["a.lb.test"])), &ca);
    let cases: [(Change, bool); 5] = [
        (|params| named(params, &["other.test"]), false),
        (|params| named(params, &["a.lb.test", "b.lb.test"]), true),
        (|params| named(params, &["*.lb.test"]), true),
        (|params| named(params, &["*.lb.test"]), true),
        (|params| named(params, &[HOST]), true),
    ];
    for (index, (change, works)) in cases.into_iter().enumerate() {
        assert_eq!(listener.write_pair(&sign(&ca, &[], change)).check_files(0), [works], "{index}");
    }
}

#[test]
fn working_cas_are_replaced_only_by_a_file_with_a_valid_ca() {
    let ca = root("root", |_| ());
    let pair = sign(&ca, &[], |_| ());
    for kind in KINDS {
        for (what, text, works) in [
            ("one more", ca.pem() + &root("new", TOMORROW).pem(), true),
            ("an expired one beside", root("old", EXPIRED).pem() + &ca.pem(), true),
            ("another", root("new", |_| ()).pem(), kind != Kind::Peers),
            ("expired", root("old", EXPIRED).pem(), false),
            ("not yet valid", root("new", TOMORROW).pem(), false),
            ("no CA", pair.0.clone(), false),
            ("a key", pair.1.clone(), false),
            ("torn", ca.pem() + &ca.pem()[..99], false),
        ] {
            let listener = Listener::new(kind, &pair, &ca);
            assert_eq!(listener.write("ca", &text).check_files(0), [works], "{kind:?}: {what}");
        }
    }
}

#[test]
fn a_certificate_is_used_once_it_becomes_valid() {
    let ca = root("root", |_| ());
    let early = sign(&ca, &[], |params| {
        TOMORROW(params);
        UNTIL_3000(params);
    });
    for kind in KINDS {
        let listener = Listener::new(kind, &sign(&ca, &[], |_| ()), &ca);
        assert_eq!(
            listener.write_pair(&early).check_files(0),
            [false],
            "{kind:?}: it is counted once"
        );
        assert_eq!(listener.years(), [4096, 4096]);
        assert_eq!(listener.check_files(2), [true], "{kind:?}");
        assert_eq!(listener.years(), [3000, 4096]);
    }
}

#[test]
fn files_that_arrive_one_by_one_are_in_use_at_the_end() {
    let (old, new) = (root("old", |_| ()), root("new", UNTIL_3000));
    let (cert, key) = sign(&new, &[], UNTIL_3000);
    let files = [("cert", cert), ("key", key), ("ca", new.pem())];
    for kind in KINDS {
        for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
            let listener = Listener::new(kind, &sign(&old, &[], |_| ()), &old);
            for (file, text) in order.map(|index| &files[index]) {
                listener.write(file, text).check_files(0);
            }
            assert_eq!(listener.years(), [3000, 3000], "{kind:?}: {order:?}");
        }
    }
}

#[test]
fn an_invalid_file_does_not_hold_back_a_valid_one() {
    let ca = root("root", |_| ());
    for kind in KINDS {
        let listener = Listener::new(kind, &sign(&ca, &[], |_| ()), &ca);
        listener.write("ca", "spoilt").write_pair(&sign(&ca, &[], UNTIL_3000)).check_files(0);
        assert_eq!(listener.years(), [3000, 4096], "{kind:?}");
        let both = ca.pem() + &root("new", UNTIL_3000).pem();
        listener.write("key", "spoilt").write("ca", &both).check_files(0);
        assert_eq!(listener.years(), [3000, 3000], "{kind:?}");
    }
}

#[test]
fn a_ca_is_trusted_once_the_other_listener_has_dropped_it() {
    let (first, second) = (root("first", UNTIL_3000), root("second", |_| ()));
    let peers = Listener::new(Kind::Peers, &sign(&first, &[], |_| ()), &first);
    let clients = Listener::new(Kind::Clients, &sign(&second, &[], |_| ()), &second);
    Tls::keep_apart(&peers.tls, &clients.tls).unwrap();
    assert_eq!(clients.write("ca", &first.pem()).check_files(0), [false]);
    let third = root("third", |_| ());
    assert_eq!(
        peers.write("ca", &third.pem()).write_pair(&sign(&third, &[], |_| ())).check_files(0),
        [true]
    );
    assert_eq!((clients.check_files(0), clients.years()), (vec![true], [4096, 3000]));
}
