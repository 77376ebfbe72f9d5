//! Reads `[connect]`: the REST API of a Kafka Connect cluster.

use super::login::tls_files;
use super::section::Section;
use super::setting::without_login;
use weir_admin::connectors::Connect;
use weir_client::Secret;
use weir_net::http::Url;

/// The port of a worker's default listener.
const WORKER_PORT: u16 = 8083;

pub fn connect(mut section: Section) -> Option<Connect> {
    // Read as a plain string, so that an error does not repeat a password in the URL.
    let text = section.non_empty("url");
    section.hide("url", without_login);
    let url = text.as_deref().and_then(|text| {
        let invalid = |why| section.fail(&format!("url must be like http://connect:8083: {why}"));
        parse_url(text).map_err(invalid).ok()
    });
    let username = section.non_empty("username");
    let password = section.path("password_file").map(Secret::File);
    match (&username, &password) {
        (Some(_), None) => section.fail("username needs password_file"),
        (None, Some(_)) => section.fail("password_file needs username"),
        (Some(_), Some(_)) if text.is_none() => section.fail("username needs url"),
        (Some(_), Some(_)) if url.as_ref().is_some_and(|url| url.login().is_some()) => {
            section.fail("username conflicts with the login in url: remove one of them");
        }
        _ => {}
    }
    let is_invalid = text.is_some() && url.is_none();
    let tls = tls_files(&mut section, is_invalid || url.as_ref().is_some_and(Url::is_https));
    section.finish();
    Some(Connect { url: url?, login: username.zip(password), tls: tls.unwrap_or_default() })
}

fn parse_url(text: &str) -> Result<Url, String> {
    match text.contains("://") {
        true => Ok(Url::parse(text)?.preferring_port(WORKER_PORT)),
        false => Ok(Url::parse(&format!("http://{}", text.trim()))?.or_port(WORKER_PORT)),
    }
}
