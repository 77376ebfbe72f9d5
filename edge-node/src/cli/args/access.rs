//! Arguments of `weir user` and `weir acl`.

use super::KafkaTarget;
use clap::{Args, Subcommand};

#[derive(Debug, Subcommand)]
pub enum User {
    /// Add a user, who logs in by this password over MQTT, Kafka and HTTP
    #[command(after_help = "The password is asked for twice, or read as a line from standard \
input. The first user becomes the administrator.

Examples:
  weir user add admin
  weir user add device-7 < password.txt")]
    Add {
        /// The user's name
        name: String,
        /// Make the user an administrator; the first user is one anyway
        #[arg(long)]
        administrator: bool,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// List users
    List {
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Remove users, and the ACLs that allow them something
    Remove {
        /// The users
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Change a user's password
    Password {
        /// The user
        name: String,
        #[command(flatten)]
        target: KafkaTarget,
    },
}

#[derive(Debug, Subcommand)]
pub enum Acl {
    /// Allow or deny a user an operation
    #[command(after_help = "Examples:
  weir acl add device-7 write --mqtt 'devices/%u/#'
  weir acl add '*' read --mqtt 'public/#'
  weir acl add ann read --topic sensors --group dashboards
  weir acl add ann read --topic plant- --prefix --host 10.0.0.9
  weir acl add bob write --topic sensors --deny

An ACL closes its resource to all other users. For a resource without an ACL, auth.default \
decides.")]
    Add {
        /// The user; * for all
        #[arg(value_name = "USER")]
        who: String,
        /// Kafka's word, such as read, write or all; for MQTT also publish and subscribe
        #[arg(required = true, value_delimiter = ',')]
        operation: Vec<String>,
        #[command(flatten)]
        resources: Resources,
        /// Deny instead of allow; denials take precedence
        #[arg(long)]
        deny: bool,
        /// Only from this address
        #[arg(long, value_name = "ADDRESS", default_value = "*")]
        host: String,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// List ACLs, those of MQTT topics and those of Kafka's resources
    List {
        /// Only those of this user
        #[arg(value_name = "USER")]
        who: Option<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Remove the ACLs of a user, or some of them
    #[command(after_help = "Examples:
  weir acl remove device-7 write --mqtt 'devices/%u/#'
  weir acl remove ann --topic sensors
  weir acl remove ann
  weir acl remove Weir:closed --topic sensors

A resource stays closed when its last permission is removed: an ACL for Weir:closed takes its \
place. Remove that one to let auth.default decide again.")]
    Remove {
        /// The user, as `weir acl list` shows it
        #[arg(value_name = "USER")]
        who: String,
        /// Only for these operations
        #[arg(value_delimiter = ',')]
        operation: Vec<String>,
        #[command(flatten)]
        resources: Resources,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Check whether a user has a right, and which ACL decides it
    #[command(after_help = "Examples:
  weir acl check ann read --topic sensors
  weir acl check device-7 publish --mqtt devices/device-7/state")]
    Check {
        /// The user
        #[arg(value_name = "USER")]
        who: String,
        /// Kafka's word, such as read or write; for MQTT also publish and subscribe
        operation: String,
        #[command(flatten)]
        resources: Resources,
        /// The address that the user connects from
        #[arg(long, value_name = "ADDRESS", default_value = "")]
        host: String,
        /// The MQTT client identifier
        #[arg(long, default_value = "")]
        client_id: String,
        #[command(flatten)]
        target: KafkaTarget,
    },
}

/// What ACLs are about.
#[derive(Args, Debug, Default)]
pub struct Resources {
    /// A Kafka topic; * for all
    #[arg(long, value_name = "NAME")]
    pub topic: Vec<String>,
    /// MQTT topics: a filter, in which %u is the user's name and %c the client identifier
    #[arg(long, value_name = "FILTER")]
    pub mqtt: Vec<String>,
    /// A consumer group; * for all
    #[arg(long, value_name = "NAME")]
    pub group: Vec<String>,
    /// A transactional id; * for all
    #[arg(long, value_name = "ID")]
    pub transactional_id: Vec<String>,
    /// Users, rights and settings; `all` makes an administrator
    #[arg(long)]
    pub cluster: bool,
    /// Treat the names as prefixes
    #[arg(long)]
    pub prefix: bool,
}
