//! Reads the `upstream` keys of `[schemas]`: the central registry that assigns ids.

use super::login::password;
use super::section::Section;
use super::setting::without_login;
use std::time::Duration;
use weir_client::Proxy;
use weir_net::http::Url;
use weir_net::tls::client::ClientTls;
use weir_schema::upstream::Settings;

const SECOND: Duration = Duration::from_secs(1);

pub fn upstream(section: &mut Section) -> Option<Settings> {
    let url = section.non_empty("upstream");
    section.hide("upstream", without_login);
    let login = password(section, ["upstream_username", "upstream_password_file"]);
    let tls = ClientTls {
        ca: section.path("upstream_ca"),
        certificate: section.path("upstream_certificate"),
        key: section.path("upstream_key"),
    };
    let proxy = proxy(section);
    let prefix = section.string("upstream_prefix").unwrap_or_default();
    let timeout = section.duration_or("upstream_timeout", SECOND..=600 * SECOND, 5 * SECOND);
    let refresh =
        section.duration_or("upstream_refresh", SECOND..=30 * 86_400 * SECOND, 3_600 * SECOND);
    let has_tls_files = tls != ClientTls::default();
    let Some(url) = url else {
        if login.is_some() || has_tls_files || proxy.is_some() || !prefix.is_empty() {
            section.fail("the upstream_* keys need upstream, the URL of the central registry");
        }
        return None;
    };
    let url = Url::parse(&url).map_err(|why| section.fail(&format!("upstream: {why}"))).ok()?;
    let is_topic_character = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    let problems = [
        (
            url.login().is_some(),
            "upstream must not contain a login: use upstream_username and upstream_password_file",
        ),
        (
            login.as_ref().is_some_and(|(user, _)| user.contains(':')),
            "upstream_username must not contain a colon",
        ),
        (
            has_tls_files && !url.is_https(),
            "upstream_ca, upstream_certificate and upstream_key need an https:// URL",
        ),
        (tls.key.is_some() && tls.certificate.is_none(), "upstream_key needs upstream_certificate"),
        (
            !prefix.chars().all(is_topic_character),
            "upstream_prefix may contain only letters, digits, '.', '_' and '-'",
        ),
    ];
    problems.iter().filter(|(applies, _)| *applies).for_each(|(_, problem)| section.fail(problem));
    Some(Settings { url, login, tls, proxy, prefix, timeout, refresh })
}

fn proxy(section: &mut Section) -> Option<Proxy> {
    let url = section.non_empty("upstream_proxy");
    let login = password(section, ["upstream_proxy_username", "upstream_proxy_password_file"]);
    if url.is_none() && login.is_some() {
        section.fail("upstream_proxy_username needs upstream_proxy");
    }
    let proxy = Proxy::new(&url?, login).map_err(|why| why.replace("proxy_", "upstream_proxy_"));
    proxy.map_err(|why| section.fail(&format!("upstream_proxy: {why}"))).ok()
}
