//! Tests generated and user-supplied certificates.
#![allow(clippy::unwrap_used)]

use super::*;
use rcgen::{CertificateParams, IsCa, Issuer, KeyPair};
use std::os::unix::fs::PermissionsExt;
use weir_net::tls::{Certificate, common_name};

struct Directory(PathBuf);

impl Directory {
    fn new(name: &str) -> Directory {
        let path = std::env::temp_dir().join(format!("weir-tls-{name}-{}", std::process::id()));
        fs::create_dir_all(&path).unwrap();
        Directory(path)
    }

    fn write(&self, name: &str, text: impl AsRef<[u8]>) -> PathBuf {
        let path = self.0.join(name);
        fs::write(&path, text).unwrap();
        path
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

fn names(names: &[&str]) -> Vec<String> {
    names.iter().map(ToString::to_string).collect()
}

fn identity(data: &Path, names: &[String]) -> Result<CertifiedKey, String> {
    generated::identity(data, &Ca::of(data, &Default::default()), names)
}

#[test]
fn a_certificate_is_generated_once_and_reissued_for_a_new_name() {
    let (directory, other) = (Directory::new("made"), Directory::new("copied"));
    let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o777;
    let first = identity(&directory.0, &names(&["GW1.local", "10.0.0.7", "no name!"])).unwrap();
    let again = identity(&directory.0, &names(&["10.0.0.7"])).unwrap();
    assert_eq!(first.cert, again.cert);
    let ca = fs::read(directory.0.join("tls/ca.pem")).unwrap();
    for file in ["tls/ca.key", "tls/server.pem"] {
        assert_eq!(mode(&directory.0.join(file)), 0o600, "{file}");
    }

    let moved = identity(&directory.0, &names(&["gw1.local", "fd00::7"])).unwrap();
    assert_ne!(first.cert, moved.cert);
    assert!(generated::is_for(&moved, &names(&["gw1.local", "fd00::7"])));
    assert!(!generated::is_for(&moved, &names(&["10.0.0.7"])));
    assert_eq!(fs::read(directory.0.join("tls/ca.pem")).unwrap(), ca, "clients trust it already");

    // Copying the CA gives a site a single CA.
    fs::create_dir_all(other.0.join("tls")).unwrap();
    for file in ["tls/ca.pem", "tls/ca.key"] {
        fs::copy(directory.0.join(file), other.0.join(file)).unwrap();
    }
    let second = identity(&other.0, &names(&["gw2.local"])).unwrap();
    let issuer =
        |identity: &CertifiedKey| Certificate::read(&identity.cert[0]).unwrap().issuer.to_vec();
    assert_eq!(issuer(&second), issuer(&moved));

    fs::remove_file(other.0.join("tls/ca.key")).unwrap();
    let error = identity(&other.0, &names(&["gw3.local"])).unwrap_err();
    assert!(error.contains("ca.key"), "{error}");
}

#[test]
fn a_certificate_that_cannot_be_written_is_used_from_memory() {
    let directory = Directory::new("read-only");
    let stored = identity(&directory.0, &names(&["10.0.0.7"])).unwrap();
    // Permissions would not stop root, but a directory in the temporary file's place does.
    fs::create_dir(directory.0.join("tls/server.new")).unwrap();
    let moved = identity(&directory.0, &names(&["10.0.0.8"])).unwrap();
    assert!(generated::is_for(&moved, &names(&["10.0.0.8"])));
    assert_eq!(moved.key.public_key(), stored.key.public_key());
    assert_eq!(identity(&directory.0, &names(&["10.0.0.7"])).unwrap().cert, stored.cert);

    let without_ca = Directory::new("read-only-new");
    without_ca.write("tls", "");
    identity(&without_ca.0, &names(&["10.0.0.7"])).unwrap().keys_match().unwrap();
}

/// Returns a root CA, an intermediate CA and a server certificate, and the server's key.
fn chain() -> (Vec<String>, KeyPair) {
    let (root_key, middle_key) = (KeyPair::generate().unwrap(), KeyPair::generate().unwrap());
    let key = KeyPair::generate().unwrap();
    let params = |name: &str, is_ca: IsCa| {
        let mut params = CertificateParams::new(vec![format!("{name}.example")]).unwrap();
        params.distinguished_name = rcgen::DistinguishedName::new();
        params.distinguished_name.push(rcgen::DnType::CommonName, name);
        params.is_ca = is_ca;
        params
    };
    let ca = || IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let (root, middle) = (params("root", ca()), params("middle", ca()));
    let server = params("server", IsCa::NoCa);
    let root_pem = root.self_signed(&root_key).unwrap().pem();
    let middle_pem = middle.signed_by(&middle_key, &Issuer::new(root, root_key)).unwrap().pem();
    let server_pem = server.signed_by(&key, &Issuer::new(middle, middle_key)).unwrap().pem();
    (vec![server_pem, middle_pem, root_pem], key)
}

#[test]
fn pem_files_are_read_leniently() {
    let directory = Directory::new("files");
    let (chain, key) = chain();
    let key_pem = key.serialize_pem();
    let name = |der: &[u8]| common_name(der).unwrap().to_string();
    let check = |what: &str, certificate: Vec<u8>, key: Option<&str>| {
        let certificate = directory.write("server.pem", certificate);
        let key = key.map(|key| directory.write("server.key", key));
        let identity = files::identity(&certificate, key.as_deref());
        let identity = identity.unwrap_or_else(|error| panic!("{what}: {error}"));
        let found: Vec<String> = identity.cert.iter().map(|der| name(der)).collect();
        assert_eq!(found, ["server", "middle", "root"], "{what}");
    };
    let ordered = chain.concat();
    let reversed: String = chain.iter().rev().map(String::as_str).collect();
    let notes = format!("Bag Attributes\n  friendlyName: B\u{fc}ro\n{reversed}");
    let indented = ordered.replace('\n', "\n    ");
    check("two files", ordered.clone().into(), Some(&key_pem));
    check("the wrong order, with notes", notes.clone().into(), Some(&key_pem));
    check("indented", indented.into(), Some(&key_pem));
    check("one file", format!("{key_pem}{reversed}").into(), None);
    check("saved on Windows", ordered.replace('\n', "\r\n").into(), Some(&key_pem));
    check("with a mark", [b"\xef\xbb\xbf", ordered.as_bytes()].concat(), Some(&key_pem));
    let latin = notes.chars().map(|c| c as u8).collect();
    check("with notes in Latin-1", latin, Some(&key_pem));
    let wide = ordered.encode_utf16().flat_map(u16::to_le_bytes);
    check("in UTF-16", [0xff, 0xfe].into_iter().chain(wide).collect(), Some(&key_pem));
}

#[test]
fn an_unusable_file_is_reported_with_the_cause() {
    let directory = Directory::new("wrong");
    let (chain, key) = chain();
    let (certificate, key) = (chain.concat(), key.serialize_pem());
    let cut = &certificate[..certificate.len() / 2];
    let other = KeyPair::generate().unwrap().serialize_pem();
    let encrypted = key.replace("PRIVATE", "ENCRYPTED PRIVATE");
    let old = "-----BEGIN RSA PRIVATE KEY-----\nProc-Type: 4,ENCRYPTED\n";
    for (certificate, key, words) in [
        (certificate.as_bytes(), other.as_str(), "server.key does not match any certificate in"),
        (certificate.as_bytes(), &encrypted, "encrypted with a passphrase"),
        (certificate.as_bytes(), old, "openssl pkey -in"),
        (certificate.as_bytes(), &certificate, "server.key has no private key"),
        (key.as_bytes(), &key, "server.pem has no certificate"),
        (cut.as_bytes(), &key, "was it cut off?"),
        (&[0x30, 0x82, 1, 1], &key, "openssl pkcs12"),
        (b"", &key, "BEGIN CERTIFICATE"),
    ] {
        let (certificate, key) =
            (directory.write("server.pem", certificate), directory.write("server.key", key));
        let error = files::identity(&certificate, Some(&key)).unwrap_err();
        assert!(error.contains(words), "{words}: {error}");
    }
    let missing = files::identity(Path::new("/nonexistent/server.pem"), None).unwrap_err();
    assert!(missing.contains("cannot read /nonexistent/server.pem"), "{missing}");
}

#[test]
fn the_age_of_the_system_cas_counts_only_while_a_mirror_trusts_them() {
    let directory = Directory::new("system-cas");
    let ca = rcgen::generate_simple_self_signed(names(&["ca"])).unwrap().cert.pem();
    let (cas, secret) = (directory.write("cas.pem", ca), directory.write("secret", "secret"));
    let days = |keys: &str, written: std::time::SystemTime| {
        let text =
            format!("[[mirror]]\nname = 'a'\nbootstrap = ['a:9093']\ntopics = ['a']\n{keys}");
        let file = directory.write("weir.toml", text);
        let config = weir_config::load(Some(&file), std::iter::empty(), &[]).unwrap();
        fs::File::open(&cas).unwrap().set_modified(written).unwrap();
        system_ca_age_seconds(&config, &cas).map(|seconds| seconds / 86_400)
    };
    let old = std::time::SystemTime::now() - std::time::Duration::from_secs(1_200 * 86_400 + 60);
    let own = format!("tls = true\nca = '{}'\n", cas.display());
    let token = format!(
        "{own}sasl = 'OAUTHBEARER'\noauth_url = 'https://a/token'\nusername = 'a'\n\
         password_file = '{}'",
        secret.display()
    );
    let ages = ["", &own, "tls = true", &token].map(|keys| days(keys, old));
    assert_eq!(ages, [None, None, Some(1_200), Some(1_200)]);
    assert_eq!(days("tls = true", std::time::UNIX_EPOCH), None);
}
