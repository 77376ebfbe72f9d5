//! Arguments of `weir user` and `weir acl`.

use super::KafkaTarget;
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir user add admin
  weir user list --user admin")]
pub enum User {
    /// Add a user who can log in over MQTT, Kafka and HTTP
    #[command(after_help = "Prompts for the password twice, or reads one line from standard \
input. The first user becomes the administrator.

Examples:
  weir user add admin
  weir user add device-7 < password.txt")]
    Add {
        /// The user's name
        name: String,
        /// Make the user an administrator; the first user always is
        #[arg(long)]
        administrator: bool,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// List users
    #[command(after_help = "Example: weir user list --user admin")]
    List(KafkaTarget),
    /// Remove users and the ACLs that grant them permissions
    #[command(after_help = "Example: weir user remove device-7 --user admin")]
    Remove {
        /// The users
        #[arg(required = true)]
        names: Vec<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Change a user's password
    #[command(after_help = "Examples:
  weir user password ann --user admin
  sudo weir user password admin --data /var/lib/weir")]
    Password {
        /// The user
        name: String,
        /// Reset a forgotten password without a login, through the data directory of a running
        /// gateway; run as root or as the gateway's user
        #[arg(long, value_name = "DIR")]
        #[arg(conflicts_with_all = ["gateway", "bootstrap", "user", "ca"])]
        data: Option<PathBuf>,
        #[command(flatten)]
        target: KafkaTarget,
    },
}

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir acl add device-7 write --mqtt 'devices/%u/#'
  weir acl list device-7")]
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
        /// A Kafka operation such as read, write or all; for MQTT, also publish and subscribe
        #[arg(required = true, value_delimiter = ',')]
        operation: Vec<String>,
        #[command(flatten)]
        resources: Resources,
        /// Deny instead of allow; denials take precedence
        #[arg(long)]
        deny: bool,
        /// Apply only to clients that connect from this address
        #[arg(long, value_name = "ADDRESS", default_value = "*")]
        host: String,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// List the ACLs for Kafka resources and MQTT topics
    #[command(after_help = "Example: weir acl list device-7 --user admin")]
    List {
        /// List only this user's ACLs
        #[arg(value_name = "USER")]
        who: Option<String>,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Remove some or all of a user's ACLs
    #[command(after_help = "Examples:
  weir acl remove device-7 write --mqtt 'devices/%u/#'
  weir acl remove ann --topic sensors
  weir acl remove ann
  weir acl remove Weir:closed --topic sensors

A resource stays closed when its last permission is removed: an ACL for Weir:closed takes its \
place. Remove that ACL to let auth.default decide again.")]
    Remove {
        /// The user, as shown by `weir acl list`
        #[arg(value_name = "USER")]
        who: String,
        /// Remove only the ACLs for these operations
        #[arg(value_delimiter = ',')]
        operation: Vec<String>,
        #[command(flatten)]
        resources: Resources,
        #[command(flatten)]
        target: KafkaTarget,
    },
    /// Check whether a user has a permission, and show which ACL decides
    #[command(after_help = "Examples:
  weir acl check ann read --topic sensors
  weir acl check device-7 publish --mqtt devices/device-7/state")]
    Check {
        /// The user
        #[arg(value_name = "USER")]
        who: String,
        /// A Kafka operation such as read or write; for MQTT, also publish and subscribe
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

/// The resources that an ACL applies to.
#[derive(Args, Clone, Debug)]
pub struct Resources {
    /// A Kafka topic; * for all
    #[arg(long, value_name = "NAME")]
    pub topic: Vec<String>,
    /// An MQTT topic filter; %u stands for the user name and %c for the client identifier
    #[arg(long, value_name = "FILTER")]
    pub mqtt: Vec<String>,
    /// A consumer group; * for all
    #[arg(long, value_name = "NAME")]
    pub group: Vec<String>,
    /// A transactional id; * for all
    #[arg(long, value_name = "ID")]
    pub transactional_id: Vec<String>,
    /// The cluster: users, ACLs and settings; allowing `all` makes the user an administrator
    #[arg(long)]
    pub cluster: bool,
    /// Treat the names as prefixes
    #[arg(long)]
    pub prefix: bool,
}
