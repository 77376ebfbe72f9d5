//! A CA that the gateways of a site share: `tls.issuer`, or copies of `ca.pem` and `ca.key`.

use super::{Secured, certificate, secured, sh};
use std::fs;
use std::path::Path;
use std::time::Duration;
use weir_tests::{Gateway, folder, wait_for};

const RSA_ONLY: &str = "-tls1_2 -cipher ECDHE-RSA-AES128-GCM-SHA256";

fn is_trusted(secured: &Secured, ca: &Path, options: &str) -> bool {
    let strict = "-verify_return_error -x509_strict -verify_ip 127.0.0.1";
    secured.s_client(&format!("{options} {strict} -CAfile {}", ca.display())).code == Some(0)
}

/// Waits until both certificates are from this CA, and returns their public keys.
fn keys_once_trusted(secured: &Secured, ca: &Path) -> [String; 2] {
    ["", RSA_ONLY].map(|options| {
        let is_ready = || is_trusted(secured, ca, options).then_some(());
        wait_for("the certificate is trusted", Duration::from_secs(120), is_ready);
        let connect = format!("openssl s_client -connect 127.0.0.1:{} {options}", secured.kafka);
        sh(secured.gateway.folder(), &format!("{connect} | openssl x509 -noout -pubkey"))
    })
}

fn issuer(certificate: &Path, key: &Path) -> [String; 2] {
    [format!("tls.issuer={}", certificate.display()), format!("tls.issuer_key={}", key.display())]
}

#[test]
fn certificates_follow_the_ca_and_keep_their_keys() {
    let (first, mut second) = (secured("tls-first", &[]), secured("tls-second", &[]));
    let keys = keys_once_trusted(&second, &second.made_ca());
    assert!(!is_trusted(&second, &first.made_ca(), ""));
    for file in ["tls/ca.pem", "tls/ca.key"] {
        fs::copy(first.gateway.data().join(file), second.gateway.data().join(file)).unwrap();
    }
    assert_eq!(keys_once_trusted(&second, &first.made_ca()), keys, "a copied CA");

    let folder = folder("tls-issuer");
    let (ca, key) = (folder.join("plant.pem"), folder.join("plant.key"));
    certificate(&folder, "plant", None);
    second.gateway.kill();
    second.gateway = issuer(&ca, &key).iter().fold(second.gateway, |it, setting| it.set(setting));
    second.gateway.start();
    assert_eq!(keys_once_trusted(&second, &ca), keys, "a configured CA");
    assert!(second.gateway.log().contains(&format!("CA     {}", ca.display())));
    certificate(&folder, "plant", None);
    assert_eq!(keys_once_trusted(&second, &ca), keys, "a CA of the same name with a new key");
}

#[test]
fn an_intermediate_ca_with_a_traditional_rsa_key_issues_a_complete_chain() {
    let folder = folder("tls-intermediate");
    certificate(&folder, "root", None);
    sh(
        &folder,
        "openssl genrsa -traditional -out site.key 2048 && openssl req -x509 -key site.key -subj \
         /C=DE/O=Plant/CN=site/emailAddress=ca@example.com -CA root.pem -CAkey root.key -addext \
         keyUsage=critical,keyCertSign -out site.pem",
    );
    let settings = issuer(&folder.join("site.pem"), &folder.join("site.key"));
    let secured = secured("tls-chain", &settings);
    assert!(is_trusted(&secured, &folder.join("root.pem"), ""));
    assert!(!secured.made_ca().exists());
}

#[test]
fn an_unusable_issuer_is_rejected_with_the_cause() {
    let folder = folder("tls-bad-issuer");
    certificate(&folder, "plant", None);
    certificate(&folder, "server", Some("plant"));
    for (ca, key, words) in [
        ("plant.pem", "server.key", "server.key does not match any certificate in"),
        ("server.pem", "server.key", "server.pem is not a CA"),
        ("plant.pem", "absent.key", "cannot read"),
    ] {
        let [ca, key] = issuer(&folder.join(ca), &folder.join(key));
        let gateway = Gateway::new("tls-rejected").set("kafka.listen_tls=127.0.0.1:0");
        let error = gateway.set(&ca).set(&key).try_start().unwrap_err();
        assert!(error.contains("tls.issuer: ") && error.contains(words), "{error}");
    }
}
