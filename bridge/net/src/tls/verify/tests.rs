//! Tests the limits of what is accepted beyond webpki. The system tests use OpenSSL's certificates.
#![allow(clippy::unwrap_used)]

use super::*;
use rcgen::{
    BasicConstraints, CertificateParams, CertifiedIssuer, DnType, ExtendedKeyUsagePurpose,
    GeneralSubtree, IsCa, KeyPair, NameConstraints, date_time_ymd,
};
use std::time::Duration;

/// In 2020, when the certificates of these tests are valid.
const NOW: UnixTime = UnixTime::since_unix_epoch(Duration::from_secs(1_590_000_000));

fn params(common_name: &str, is_ca: bool) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, common_name);
    (params.not_before, params.not_after) = (date_time_ymd(2020, 1, 1), date_time_ymd(2021, 1, 1));
    params.is_ca = if is_ca { IsCa::Ca(BasicConstraints::Unconstrained) } else { IsCa::NoCa };
    params
}

fn ca(params: CertificateParams) -> CertifiedIssuer<'static, KeyPair> {
    CertifiedIssuer::self_signed(params, KeyPair::generate().unwrap()).unwrap()
}

fn trusting(ca: &CertificateDer<'static>) -> ServerVerifier {
    let mut roots = RootCertStore::empty();
    roots.add(ca.clone()).unwrap();
    ServerVerifier::new(roots, vec![ca.clone()])
}

fn accepts(verifier: &ServerVerifier, chain: &[&CertificateDer<'_>], host: &str) -> bool {
    let intermediates: Vec<_> = chain[1..].iter().map(|der| (*der).clone()).collect();
    let host = ServerName::try_from(host).unwrap();
    verifier.verify_server_cert(chain[0], &intermediates, &host, &[], NOW).is_ok()
}

#[test]
fn the_common_name_counts_only_without_alt_names_below_a_configured_unconstrained_ca() {
    let (root, key) = (ca(params("root", true)), KeyPair::generate().unwrap());
    let verifier = trusting(root.der());
    for (name, host, expected) in [
        ("Broker.example", "broker.example", true),
        ("broker.example", "other.example", false),
        ("10.0.0.7", "10.0.0.7", true),
        ("*.plant.example", "a.plant.example", true),
        ("*.plant.example", "a.b.plant.example", false),
        ("*.plant.example", "plant.example", false),
        ("*.example", "plant.example", false),
        ("*.0.0.7", "10.0.0.7", false),
    ] {
        let server = params(name, false).signed_by(&key, &root).unwrap();
        assert_eq!(accepts(&verifier, &[server.der()], host), expected, "{name} as {host}");
    }
    let server = params("broker", false).signed_by(&key, &root).unwrap();
    let system = ServerVerifier::new(verifier.roots.clone(), Vec::new());
    assert!(!accepts(&system, &[server.der()], "broker"));

    let mut named = params("broker", false);
    named.subject_alt_names = vec![rcgen::SanType::DnsName("other".try_into().unwrap())];
    assert!(!accepts(&verifier, &[named.signed_by(&key, &root).unwrap().der()], "broker"));

    let mut constrained = params("constrained", true);
    constrained.name_constraints = Some(NameConstraints {
        permitted_subtrees: vec![GeneralSubtree::DnsName("plant.example".into())],
        excluded_subtrees: Vec::new(),
    });
    let middle = CertifiedIssuer::signed_by(constrained, KeyPair::generate().unwrap(), &root);
    let middle = middle.unwrap();
    let server = params("broker", false).signed_by(&key, &middle).unwrap();
    assert!(!accepts(&verifier, &[server.der(), middle.der()], "broker"));
    assert!(!accepts(&trusting(middle.der()), &[server.der()], "broker"));
}

#[test]
fn a_self_signed_certificate_must_be_the_configured_one_and_valid() {
    let pinned = ca(params("broker", true));
    assert!(accepts(&trusting(pinned.der()), &[pinned.der()], "broker"));
    assert!(!accepts(&trusting(pinned.der()), &[pinned.der()], "other"));
    assert!(!accepts(&trusting(pinned.der()), &[ca(params("broker", true)).der()], "broker"));
    let (mut expired, mut for_clients) = (params("broker", true), params("broker", true));
    expired.not_after = date_time_ymd(2020, 2, 1);
    for_clients.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    for wrong in [ca(expired), ca(for_clients)] {
        assert!(!accepts(&trusting(wrong.der()), &[wrong.der()], "broker"));
    }
}

#[test]
fn the_date_of_a_file_makes_up_for_a_slow_clock_and_expires_nothing_that_is_valid() {
    // In the past, so that other tests of this process are not affected.
    Clock::raise_floor(date_time_ymd(2022, 6, 1).unix_timestamp().unsigned_abs());
    let (root, key) = (ca(params("root", true)), KeyPair::generate().unwrap());
    for (from, until, expected) in
        [(2020, 2021, true), (2022, 2023, true), (2021, 2022, false), (2023, 2024, false)]
    {
        let mut server = params("broker", false);
        server.not_before = date_time_ymd(from, 1, 1);
        server.not_after = date_time_ymd(until, 1, 1);
        let server = server.signed_by(&key, &root).unwrap();
        assert_eq!(accepts(&trusting(root.der()), &[server.der()], "broker"), expected, "{from}");
    }
}
