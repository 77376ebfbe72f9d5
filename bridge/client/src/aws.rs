//! AWS_MSK_IAM: authenticates to Amazon MSK with an AWS access key.
//!
//! On the wire this is OAUTHBEARER. The token is a URL signed with Signature Version 4 and is valid
//! for 15 minutes. It is made locally, so the clock must be correct.

use std::path::PathBuf;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use base64ct::{Base64UrlUnpadded, Encoding};
use jiff::Timestamp;
use ring::{digest, hmac};

use super::aws_keys::{self, AccessKey};
use super::secret::Secret;
use super::tokens::Issued;
use weir_net::http::escaped;
use weir_net::runtime;
use weir_net::text::hex;

const SERVICE: &str = "kafka-cluster";
/// The `X-Amz-Expires` of a token.
const LIFETIME: Duration = Duration::from_secs(900);

/// The region and the source of the access key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Aws {
    pub region: String,
    /// A file as `aws configure` writes it. `None`: the environment (`AWS_ACCESS_KEY_ID`,
    /// `AWS_SECRET_ACCESS_KEY`, `AWS_SESSION_TOKEN`), or else `~/.aws/credentials`.
    pub credentials: Option<PathBuf>,
    /// The section of that file. `None`: `AWS_PROFILE`, or else `default`.
    pub profile: Option<String>,
}

/// Extracts the region from a broker's name, such as `b-1.x.kafka.eu-west-1.amazonaws.com`.
pub fn region_of(host: &str) -> Option<&str> {
    host.split_once(".amazonaws.com")?.0.rsplit('.').next().filter(|region| region.contains('-'))
}

impl Aws {
    /// Signs a token. Its lifetime is 0 unless the key came from a program: signing is cheap, and a
    /// new key or a corrected clock then takes effect immediately.
    pub(super) async fn token(&self) -> Issued {
        let aws = self.clone();
        let (key, is_from_program) = runtime::unblock(move || aws_keys::find(&aws)).await?;
        let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        let left = key.expires.map_or(LIFETIME, |expires| expires.saturating_sub(now));
        let lifetime = if is_from_program { left.min(LIFETIME) } else { Duration::ZERO };
        let agent = concat!("weir/", env!("CARGO_PKG_VERSION"));
        Ok((key.token(&self.region, now, agent), lifetime))
    }

    /// Returns when a file that may hold the key was last modified.
    pub(super) fn changed(&self) -> Option<SystemTime> {
        aws_keys::files(self).into_iter().filter_map(|path| Secret::File(path).changed()).max()
    }
}

impl AccessKey {
    /// Builds the same token as `aws-msk-iam-sasl-signer`. `now` is the time since 1970.
    fn token(&self, region: &str, now: Duration, agent: &str) -> String {
        let host = format!("kafka.{region}.amazonaws.com");
        let time = time(now.as_secs());
        let day = &time[..8];
        let scope = format!("{day}/{region}/{SERVICE}/aws4_request");
        let credential = escaped(&format!("{}/{scope}", self.id));
        let session = self.session_token.as_ref();
        let session = session
            .map_or(String::new(), |token| format!("&X-Amz-Security-Token={}", escaped(token)));
        let begin = format!(
            "Action=kafka-cluster%3AConnect&X-Amz-Algorithm=AWS4-HMAC-SHA256\
             &X-Amz-Credential={credential}&X-Amz-Date={time}&X-Amz-Expires=900"
        );
        let signed = "&X-Amz-SignedHeaders=host";
        // The canonical request lists its parameters in sorted order.
        let request = format!(
            "GET\n/\n{begin}{session}{signed}\nhost:{host}\n\nhost\n{}",
            hex(digest::digest(&digest::SHA256, b"").as_ref())
        );
        let request = hex(digest::digest(&digest::SHA256, request.as_bytes()).as_ref());
        let text = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{request}");
        let secret = format!("AWS4{}", self.secret).into_bytes();
        let key = [day, region, SERVICE, "aws4_request"]
            .iter()
            .fold(secret, |key, part| sign(&key, part));
        let signature = hex(&sign(&key, &text));
        let agent = escaped(agent);
        let end = format!("&X-Amz-Signature={signature}&User-Agent={agent}");
        let url = format!("https://{host}/?{begin}{signed}{session}{end}");
        Base64UrlUnpadded::encode_string(url.as_bytes())
    }
}

fn sign(key: &[u8], text: &str) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
}

/// Formats seconds since 1970 as `20261223T201530Z`.
fn time(seconds: u64) -> String {
    let time = i64::try_from(seconds).ok().and_then(|it| Timestamp::from_second(it).ok());
    time.unwrap_or(Timestamp::MAX).strftime("%Y%m%dT%H%M%SZ").to_string()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// 2026-12-23 20:15:30.
    const NOW: Duration = Duration::from_secs(1_798_056_930);

    /// The expected tokens come from `aws-msk-iam-sasl-signer-python` 1.0.2.
    #[test]
    fn a_token_has_the_bytes_of_the_signer_of_aws() {
        let (id, secret) = ("KEYOFTHETEST".into(), "secret/of+the=test".into());
        let key = AccessKey { id, secret, session_token: None, expires: None };
        let session = AccessKey { session_token: Some("session/token+==".into()), ..key.clone() };
        let agent = "aws-msk-iam-sasl-signer-python/1.0.2";
        for (key, expected) in [(key, PLAIN), (session, SESSION)] {
            assert_eq!(key.token("eu-central-1", NOW, agent), expected.concat());
        }
    }

    const PLAIN: &[&str] = &[
        "aHR0cHM6Ly9rYWZrYS5ldS1jZW50cmFsLTEuYW1hem9uYXdzLmNvbS8_QWN0aW9uPWthZmthLWNsdXN0",
        "ZXIlM0FDb25uZWN0JlgtQW16LUFsZ29yaXRobT1BV1M0LUhNQUMtU0hBMjU2JlgtQW16LUNyZWRlbnRp",
        "YWw9S0VZT0ZUSEVURVNUJTJGMjAyNjEyMjMlMkZldS1jZW50cmFsLTElMkZrYWZrYS1jbHVzdGVyJTJG",
        "YXdzNF9yZXF1ZXN0JlgtQW16LURhdGU9MjAyNjEyMjNUMjAxNTMwWiZYLUFtei1FeHBpcmVzPTkwMCZY",
        "LUFtei1TaWduZWRIZWFkZXJzPWhvc3QmWC1BbXotU2lnbmF0dXJlPTZkNjk2MDA0MDYwYmEyYTU2YTQ1",
        "NjY5MTEwNWYyMDFhMDgwZjM3ZDY0MjA5MmQwMjY2ZDhjZDg4NmJjZDNlNjImVXNlci1BZ2VudD1hd3Mt",
        "bXNrLWlhbS1zYXNsLXNpZ25lci1weXRob24lMkYxLjAuMg",
    ];

    const SESSION: &[&str] = &[
        "aHR0cHM6Ly9rYWZrYS5ldS1jZW50cmFsLTEuYW1hem9uYXdzLmNvbS8_QWN0aW9uPWthZmthLWNsdXN0",
        "ZXIlM0FDb25uZWN0JlgtQW16LUFsZ29yaXRobT1BV1M0LUhNQUMtU0hBMjU2JlgtQW16LUNyZWRlbnRp",
        "YWw9S0VZT0ZUSEVURVNUJTJGMjAyNjEyMjMlMkZldS1jZW50cmFsLTElMkZrYWZrYS1jbHVzdGVyJTJG",
        "YXdzNF9yZXF1ZXN0JlgtQW16LURhdGU9MjAyNjEyMjNUMjAxNTMwWiZYLUFtei1FeHBpcmVzPTkwMCZY",
        "LUFtei1TaWduZWRIZWFkZXJzPWhvc3QmWC1BbXotU2VjdXJpdHktVG9rZW49c2Vzc2lvbiUyRnRva2Vu",
        "JTJCJTNEJTNEJlgtQW16LVNpZ25hdHVyZT01Zjc5YWU1ZGIyMTFhMmQ0NGMyMGQ3ZjNiNzE2YjIyZDM2",
        "ZGM4NTVmZTFiZTQ4YzA1M2IzNzRkMzE1Nzg3NWE4JlVzZXItQWdlbnQ9YXdzLW1zay1pYW0tc2FzbC1z",
        "aWduZXItcHl0aG9uJTJGMS4wLjI",
    ];

    #[test]
    fn dates_are_those_of_the_calendar() {
        assert_eq!(time(0), "19700101T000000Z");
        assert_eq!(time(951_782_399), "20000228T235959Z");
        assert_eq!(time(951_782_400), "20000229T000000Z");
        assert_eq!(time(4_107_542_400), "21000301T000000Z");
        assert_eq!(time(1_798_761_599), "20261231T235959Z");
    }

    #[test]
    fn the_region_is_part_of_a_brokers_name() {
        for (host, region) in [
            ("b-1.pumps.a1.c2.kafka.eu-west-1.amazonaws.com", Some("eu-west-1")),
            ("boot-x.c1.kafka-serverless.us-east-1.amazonaws.com", Some("us-east-1")),
            ("kafka.example", None),
        ] {
            assert_eq!(region_of(host), region);
        }
    }
}
