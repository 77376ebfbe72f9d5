//! Imports listeners with their TLS settings, logins and ACLs.
//!
//! Mosquitto can have any number of listeners, each with its own rules. Weir has one of each kind,
//! and one set of rules. The listeners are therefore ranked: those on the network before those on
//! loopback, and then strict ones before open ones. The first that needs a setting determines it.
//! A later one is imported only if those settings admit no client that it would have rejected.

use super::PrivateFile;
use crate::config::{Address, Style};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;
use weir_admin::mosquitto::{Block, Conf, Document, DynamicSecurity, Fate, Line, Policy, is_same};
use weir_net::text;
use weir_net::tls::{Certificate, files};
use weir_protocol::small::OrderBy;

const KEYS: [&str; 4] = ["listen", "listen_tls", "websocket", "websocket_tls"];

/// Options that Weir cannot honor, and without which a listener would be more open or unusable.
const OBSTACLES: [(&str, &str); 6] = [
    ("mount_point", "Weir has no mount_point, so its clients would reach all topics"),
    ("psk_hint", "Weir does not support TLS with pre-shared keys"),
    ("enable_proxy_protocol", "Weir does not support the PROXY protocol"),
    ("tls_engine", "Weir cannot use keys in an OpenSSL engine"),
    ("bind_interface", "Weir binds to addresses: replace bind_interface with an address"),
    ("clientid_prefixes", "Weir cannot admit clients by clientid_prefixes"),
];

struct Listener<'a> {
    block: &'a Block,
    address: Address,
    /// Its key in `[mqtt]`.
    key: &'static str,
    policy: Policy<'a>,
    requires_certificate: bool,
    /// Whether that certificate is also the login.
    certificate_login: bool,
}

/// The imported listeners, best first.
pub struct Listeners<'a> {
    conf: &'a Conf,
    chosen: Vec<Listener<'a>>,
    /// The ports of all listeners, whether or not they were imported.
    ports: Vec<u16>,
    is_local_only: bool,
}

impl<'a> Listeners<'a> {
    pub fn choose(conf: &'a Conf) -> Result<Listeners<'a>, String> {
        let default = &conf.default_listener;
        let has_address = default.get("port").or(default.get("bind_address")).is_some();
        let is_local_only = conf.listeners.is_empty() && !has_address;
        // `config__parse_args` in 1.6 and 2.0 opens it if an option differs from its default.
        let opens_default = default.iter().any(|line| match line.key() {
            "protocol" => line.word() != "mqtt",
            "max_connections" => line.word() != "-1",
            key => matches!(key, "certfile" | "password_file" | "mount_point" | "psk_hint"),
        });
        let has_default = has_address || is_local_only || opens_default;
        if !has_default {
            default.skip("no listener line precedes it in its file");
        }
        let mut listeners =
            Listeners { conf, chosen: Vec::new(), ports: Vec::new(), is_local_only };
        let blocks = has_default.then_some(default).into_iter().chain(&conf.listeners);
        let read = blocks.map(|block| Listener::read(conf, block, is_local_only));
        let mut ranked = read.collect::<Result<Vec<_>, _>>()?;
        listeners.ports.extend(ranked.iter().map(|listener| listener.address.port));
        // Devices cannot stay anonymous if another listener needs a login. Without an ACL file,
        // their names grant them nothing new.
        if ranked.iter().any(|listener| !listener.policy.anonymous) {
            for listener in ranked.iter_mut().filter(|listener| listener.requires_certificate) {
                let policy = &listener.policy;
                listener.certificate_login |= policy.anonymous && policy.acl_file.is_none();
            }
        }
        ranked.order_by_key(Listener::rank);
        for listener in ranked {
            match listener.obstacle(conf).map(String::from).or(listeners.conflict(&listener)) {
                Some(why) => listener.skip(conf, &why),
                None => listeners.chosen.push(listener),
            }
        }
        Ok(listeners)
    }

    pub fn blocks(&self) -> Vec<&'a Block> {
        self.chosen.iter().map(|listener| listener.block).collect()
    }

    pub fn policies(&self) -> impl Iterator<Item = &Policy<'a>> {
        self.chosen.iter().map(|listener| &listener.policy)
    }

    /// Whether Mosquitto also opens a listener on IPv6, where Weir does not.
    pub fn lose_ipv6(&self) -> bool {
        self.chosen.iter().any(|Listener { block, .. }| {
            host(block).is_none_or(|host| host == "localhost")
                && block.get("socket_domain").is_none()
        })
    }

    /// The first port from `port` on that Mosquitto does not use.
    pub fn free_port(&self, port: u16) -> u16 {
        (port..u16::MAX).find(|port| !self.ports.contains(port)).unwrap_or(port)
    }

    /// The listener that determines the logins. A certificate login needs no settings.
    fn first_with_login(&self) -> Option<&Listener<'a>> {
        self.chosen.iter().find(|listener| !listener.certificate_login)
    }

    fn first_with_tls(&self) -> Option<&Listener<'a>> {
        self.chosen.iter().find(|listener| listener.has_tls())
    }

    /// Why a listener cannot be added to those already chosen.
    fn conflict(&self, new: &Listener) -> Option<String> {
        let first = self.chosen.first()?;
        let same_kind = self.chosen.iter().find(|it| it.key == new.key);
        let login = self.first_with_login().filter(|_| !new.certificate_login);
        // Devices that have nothing but a certificate could not log in.
        let needs_anonymous = new.requires_certificate && new.policy.anonymous;
        let login = login.filter(|it| {
            !new.policy.admits_logins_of(&it.policy) || needs_anonymous && !it.policy.anonymous
        });
        let tls = self.first_with_tls().filter(|it| new.has_tls() && !it.verifies_like(new));
        let acl = (!new.policy.grants_rights_of(&first.policy)).then_some(first);
        let conflicts = [
            (same_kind, "one listener of each kind"),
            (login, "the same logins on all listeners"),
            (tls, "the same rules for client certificates on all listeners"),
            (acl, "the same ACL file for all listeners"),
        ];
        let (other, what) = conflicts.into_iter().find_map(|(other, what)| Some((other?, what)))?;
        Some(format!("Weir has {what}, and {} was preferred", other.address))
    }

    /// Writes the keys of `[mqtt]` for the listeners.
    pub fn write_addresses(&self, document: &mut Document) {
        for key in KEYS {
            match self.chosen.iter().find(|listener| listener.key == key) {
                Some(listener) => document.string(key, &listener.address.to_string()),
                None if key == "listen" => document.string(key, "off"),
                None => {}
            }
        }
        if self.chosen.is_empty() {
            document.remark("No listener could be imported, so no MQTT client can connect.");
        } else if self.is_local_only {
            document.remark(
                "There is no listener line, so Weir listens on this machine only, like Mosquitto \
                 2. To accept remote clients like Mosquitto 1.6, set mqtt.listen = \
                 \"0.0.0.0:1883\".",
            );
        }
        if self.chosen.iter().any(|listener| listener.key.starts_with("websocket")) {
            document.remark(
                "Web pages from other hosts can use WebSocket only if http.host_names lists them.",
            );
        }
    }

    /// Writes `[auth]`. The files that replace Dynamic Security are named after `output`.
    pub fn write_auth(
        &self,
        output: &Path,
        document: &mut Document,
    ) -> Result<Vec<PrivateFile>, String> {
        let login = self.first_with_login().map(|listener| listener.policy);
        let acl_file = self.chosen.first().and_then(|listener| listener.policy.acl_file);
        let policy = Policy { acl_file, ..login.unwrap_or_default() };
        document.section("[auth]");
        document.value("anonymous", &policy.anonymous);
        let has_plugin = self.chosen.iter().any(|listener| listener.policy.has_plugin);
        let denies = policy.acl_file.is_some() || has_plugin || self.chosen.is_empty();
        document.string("default", if denies { "deny" } else { "allow" });
        let mut files = Vec::new();
        for (key, line) in [("password_file", policy.password_file), ("acl_file", acl_file)] {
            let is_plugin = self.policies().any(|it| is_same(it.dynamic_security, line));
            let Some(line) = line.filter(|_| is_plugin) else {
                document.file(key, self.conf, line);
                continue;
            };
            let plugin = DynamicSecurity::read(self.conf, line).map_err(|why| line.error(&why))?;
            let (path, text) = match key {
                "acl_file" => (output.with_extension("acl"), plugin.acl_file(document)),
                _ => (output.with_extension("passwd"), plugin.password_file(document)),
            };
            line.change(
                "converted to a password and an ACL file, which mosquitto_ctrl cannot edit",
            );
            document.string(key, &path.to_string_lossy());
            files.push(PrivateFile { path, text });
        }
        for listener in &self.chosen {
            listener.report_stricter_rules(&policy);
        }
        if let Some(acl_file) = policy.acl_file.filter(|_| policy.trusts_names()) {
            acl_file
                .change("without a password file, clients count as anonymous whatever their name");
        }
        if login.is_some() && !has_plugin && !policy.anonymous && policy.password_file.is_none() {
            document.remark(
                "Clients must log in, and there is no password file: create users with `weir user \
                 add`. To admit everyone, as Mosquitto 1.6 does by default, set auth.anonymous = \
                 true.",
            );
        }
        if denies || !policy.anonymous {
            document.remark(
                "Run `weir user add admin` before devices connect, with another name if an MQTT \
                 client uses this one. Until an administrator exists, programs on this machine \
                 have full access over Kafka and HTTP.",
            );
        }
        Ok(files)
    }

    pub fn write_tls(&self, document: &mut Document) {
        let Some(first) = self.first_with_tls() else { return };
        document.section("[tls]");
        let cas = self.chosen.iter().filter(|it| it.has_tls()).flat_map(Listener::cas);
        let cas: BTreeSet<String> = cas.map(|line| document.path(self.conf, line)).collect();
        if !cas.is_empty() {
            document.strings("intermediates", &Vec::from_iter(cas));
        }
        let mut keys = vec![("certificate", "certfile"), ("key", "keyfile")];
        if first.requires_certificate {
            keys.push(("crl", "crlfile"));
            document.value("require_certificate", &true);
            document.value("certificate_login", &first.certificate_login);
            document.file("client_ca", self.conf, first.cas().next());
            if let Some(capath) = first.cas().nth(1) {
                capath.change("clients are verified against cafile only: add their CAs to it");
            }
        }
        for (key, option) in keys {
            document.file(key, self.conf, first.block.get(option));
            for line in
                self.chosen.iter().filter(|it| it.has_tls()).filter_map(|it| it.block.take(option))
            {
                if !is_same(Some(line), first.block.get(option)) {
                    line.skip(&format!("all listeners use the certificate of {}", first.address));
                }
            }
        }
    }
}

impl<'a> Listener<'a> {
    fn read(conf: &'a Conf, block: &'a Block, is_local_only: bool) -> Result<Listener<'a>, String> {
        let has_tls = block.get("certfile").is_some();
        let is_websocket = block.take("protocol").is_some_and(|line| line.word() == "websockets");
        let requires_certificate = block.flag("require_certificate");
        let names_users =
            block.flag("use_identity_as_username") || block.flag("use_subject_as_username");
        Ok(Listener {
            block,
            address: address(block, is_local_only)?,
            key: KEYS[2 * usize::from(is_websocket) + usize::from(has_tls)],
            policy: Policy::of(conf, block, is_local_only),
            requires_certificate,
            certificate_login: requires_certificate && names_users,
        })
    }

    fn has_tls(&self) -> bool {
        self.key.ends_with("_tls")
    }

    /// The lines that name its CAs.
    fn cas(&self) -> impl Iterator<Item = &'a Line> {
        [self.block.get("cafile"), self.block.get("capath")].into_iter().flatten()
    }

    /// Whether a client CA lacks its own issuer. OpenSSL trusts only chains that end in a root,
    /// whereas Weir trusts every certificate in `tls.client_ca`.
    fn has_ca_without_root(&self, conf: &Conf) -> bool {
        let read = |line: &Line| files::authorities(&conf.resolve(&line.value)).unwrap_or_default();
        let encoded: Vec<_> = self.cas().flat_map(read).collect();
        let cas: Vec<_> = encoded.iter().filter_map(|der| Certificate::read(der)).collect();
        let has_issuer = |ca: &Certificate| cas.iter().any(|issuer| ca.names_issuer(issuer));
        // A cross-signed CA has several certificates, and one with an issuer is enough.
        cas.iter().any(|ca| !cas.iter().any(|it| it.public_key == ca.public_key && has_issuer(it)))
    }

    /// Lower is better.
    fn rank(&self) -> [bool; 5] {
        let host = self.address.host.parse::<IpAddr>();
        [
            host.as_ref().is_ok_and(IpAddr::is_loopback),
            self.policy.anonymous && !self.requires_certificate,
            self.policy.anonymous && !self.certificate_login,
            self.policy.acl_file.is_none(),
            !host.as_ref().is_ok_and(IpAddr::is_unspecified),
        ]
    }

    fn verifies_like(&self, other: &Listener) -> bool {
        let is_shared = |key: &str| is_same(self.block.get(key), other.block.get(key));
        self.requires_certificate == other.requires_certificate
            && self.certificate_login == other.certificate_login
            && (!self.requires_certificate
                || ["cafile", "capath", "crlfile"].into_iter().all(is_shared))
    }

    /// Why this listener cannot be imported, whatever the others are.
    fn obstacle(&self, conf: &Conf) -> Option<&'static str> {
        let block = self.block;
        let is_set = |key: &str| {
            let line = block.get(key).or(conf.global.get(key));
            line.is_some_and(|line| key != "bind_interface" || line.word() != "lo")
        };
        let is = |key: &str, word: &str| block.take(key).is_some_and(|line| line.word() == word);
        if let Some((_, why)) = OBSTACLES.into_iter().find(|(key, _)| is_set(key)) {
            Some(why)
        } else if self.address.port == 0 {
            Some("Weir does not listen on Unix sockets")
        } else if block.get("protocol").is_some()
            && !is("protocol", "mqtt")
            && !is("protocol", "websockets")
        {
            Some("it does not speak MQTT")
        } else if self.address.host == "::"
            || is("socket_domain", "ipv6") && self.address.host == "0.0.0.0"
        {
            Some("it is for IPv6 only, and on \"[::]\" Weir would also accept IPv4")
        } else if block.get("use_username_as_clientid").is_some_and(Line::is_true)
            && self.has_client_id_patterns(conf)
        {
            Some("Weir has no use_username_as_clientid, so clients could choose the %c in ACLs")
        } else {
            self.tls_obstacle(conf)
        }
    }

    fn has_client_id_patterns(&self, conf: &Conf) -> bool {
        self.policy.acl_file.is_some_and(|line| {
            let bytes = text::read_bytes(&conf.resolve(&line.value), 16 << 20);
            !bytes.and_then(|it| text::clean_lossy(&it)).is_ok_and(|text| !text.contains("%c"))
        })
    }

    fn tls_obstacle(&self, conf: &Conf) -> Option<&'static str> {
        let (block, policy) = (self.block, &self.policy);
        let by_name = block.flag("use_identity_as_username");
        let by_subject = block.flag("use_subject_as_username");
        if self.has_tls() != block.get("keyfile").is_some() {
            Some("TLS needs both certfile and keyfile")
        } else if !self.requires_certificate {
            // Mosquitto asks for no certificate then, and rejects every client for lacking one.
            (self.has_tls() && (by_name || by_subject))
                .then_some("it identifies clients by certificates but lacks require_certificate")
        } else if !self.has_tls() || self.cas().next().is_none() {
            Some("require_certificate needs certfile, and the clients' CAs in cafile or capath")
        } else if self.has_ca_without_root(conf) {
            Some(
                "Weir would admit the clients of an intermediate CA whose root is not in cafile \
                 or capath. Move that CA to the end of certfile, or add its root",
            )
        } else if policy.has_plugin && self.certificate_login {
            Some("a certificate alone would log a client in, without the plugin's checks")
        } else if by_subject && !by_name && policy.acl_file.is_some() {
            Some("Weir names a user after the certificate's CN, but the ACL file names subjects")
        } else {
            None
        }
    }

    fn skip(&self, conf: &Conf, why: &str) {
        self.block.skip(&format!("belongs to the listener on port {}", self.address.port));
        // In local-only mode, the listener may have no line of its own.
        let line = self.block.head().or(conf.global.get("clientid_prefixes"));
        line.inspect(|line| line.skip(&format!("this listener stays closed: {why}")));
    }

    /// Reports the rules of this listener that Weir replaces with stricter ones.
    fn report_stricter_rules(&self, gateway: &Policy) {
        let own = &self.policy;
        let logins_differ = !self.certificate_login
            && (own.anonymous != gateway.anonymous
                || !is_same(own.password_file, gateway.password_file));
        let is_renamed = self.certificate_login && !self.block.flag("use_identity_as_username");
        let differences = [
            (is_renamed, "clients are logged in under their certificate's CN"),
            (logins_differ, "clients must log in as on the other listeners"),
            (!is_same(own.acl_file, gateway.acl_file), "the other listeners' ACL file applies"),
        ];
        for (_, how) in differences.into_iter().filter(|(differs, _)| *differs) {
            self.block.head().inspect(|line| line.change(how));
        }
        for (own, used) in
            [(own.password_file, gateway.password_file), (own.acl_file, gateway.acl_file)]
        {
            own.filter(|_| is_same(own, used)).inspect(|line| line.import());
        }
        let needs_login = logins_differ && !gateway.anonymous;
        for line in self.block.iter().filter(|line| line.fate() == Fate::Imported) {
            if needs_login && line.key().ends_with("allow_anonymous") && line.is_true() {
                line.skip("another listener requires a login, and Weir has one setting for all");
            }
        }
    }
}

fn host(block: &Block) -> Option<&str> {
    let host = block.get("listener").and_then(|line| line.words().nth(1));
    host.or(block.get("bind_address").map(Line::word))
}

/// The address of a listener. A Unix socket has port 0.
fn address(block: &Block, is_local_only: bool) -> Result<Address, String> {
    let (listener, bind_address) = (block.take("listener"), block.take("bind_address"));
    let port = listener.or(block.take("port")).map_or(Ok(1883), |line| {
        line.word().parse::<u16>().map_err(|_| line.error("expected a port from 0 to 65535"))
    })?;
    let on_loopback = block.take("bind_interface").is_some_and(|line| line.word() == "lo");
    let host = match host(block).filter(|_| port != 0) {
        Some("localhost") => "127.0.0.1",
        _ if is_local_only || on_loopback => "127.0.0.1",
        host => host.unwrap_or("0.0.0.0"),
    };
    let address = Address { host: host.into(), port };
    let style = Style { schemes: &[], port: None, allows_wildcard: true };
    Address::read(&address.to_string(), style)
        .map_err(|why| listener.or(bind_address).map_or(why.clone(), |line| line.error(&why)))
}
