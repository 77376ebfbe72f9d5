//! The topics of Sparkplug's births and of their certificates (Sparkplug 3.0.0, chapter 10).

const ROOT: &str = "$sparkplug/certificates";
const NAMESPACE: &str = "spBv1.0";

/// The topic of the certificate that a message on this topic becomes, if it is a birth:
/// `spBv1.0/GROUP/NBIRTH/NODE` or `spBv1.0/GROUP/DBIRTH/NODE/DEVICE`.
pub fn certificate_of(topic: &str) -> Option<String> {
    let mut levels = topic.strip_prefix(NAMESPACE)?.strip_prefix('/')?.split('/');
    let is_birth = matches!((levels.nth(1)?, levels.count()), ("NBIRTH", 1) | ("DBIRTH", 2));
    let fits = ROOT.len() + topic.len() < usize::from(u16::MAX);
    (is_birth && fits).then(|| format!("{ROOT}/{topic}"))
}

/// The topic of the birth that a certificate with this topic is a copy of.
pub fn birth_of(topic: &str) -> Option<&str> {
    topic.strip_prefix(ROOT)?.strip_prefix('/')
}

/// Whether a topic, or every topic of a filter, is reserved for certificates.
pub fn is_certificate(topic: &str) -> bool {
    topic == ROOT || birth_of(topic).is_some()
}

/// The filter for the births whose certificates match `filter`, if it can match any.
pub fn births_filter(filter: &str) -> Option<String> {
    let mut rest = filter.strip_prefix("$sparkplug/")?;
    for expected in ["certificates", NAMESPACE] {
        if rest != "#" {
            let (level, below) = rest.split_once('/')?;
            rest = (level == expected || level == "+").then_some(below)?;
        }
    }
    Some(format!("{NAMESPACE}/{rest}"))
}
