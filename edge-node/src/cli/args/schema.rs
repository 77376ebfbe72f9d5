//! The subcommands of `weir schema`, and the options of commands that decode records.

use super::HttpTarget;
use clap::{Args, Subcommand};
use std::path::PathBuf;

#[derive(Debug, Subcommand)]
#[command(after_help = "Examples:
  weir schema add sensors-value reading.avsc
  weir schema show sensors-value")]
pub enum Schema {
    /// List subjects with their latest version
    #[command(after_help = "Example: weir schema list --http gw1.local:8080")]
    List(HttpTarget),
    /// Show a version of a subject, and how it differs from the one before
    #[command(after_help = "Examples:
  weir schema show sensors-value
  weir schema show sensors-value 3 --against 1")]
    Show {
        /// The subject, such as sensors-value
        subject: String,
        /// The version to show [default: the latest]
        #[arg(value_name = "VERSION")]
        number: Option<u32>,
        /// Compare with this version instead of the one before
        #[arg(long, value_name = "VERSION")]
        against: Option<u32>,
        #[command(flatten)]
        target: HttpTarget,
    },
    /// Register a schema as the next version of a subject
    #[command(after_help = "Example: weir schema add sensors-value reading.avsc")]
    Add(SchemaFile),
    /// Check whether a schema is compatible with a subject, and explain why not
    #[command(after_help = "Example: weir schema check sensors-value reading.avsc")]
    Check(SchemaFile),
    /// Delete a subject, or one of its versions
    #[command(after_help = "Examples:
  weir schema delete sensors-value 2   one version
  weir schema delete sensors-value     all versions")]
    Delete {
        /// The subject, such as sensors-value
        subject: String,
        /// The version to delete [default: all]
        #[arg(value_name = "VERSION")]
        number: Option<u32>,
        /// Also forget the schema, so that its records can no longer be decoded
        #[arg(long)]
        permanent: bool,
        #[command(flatten)]
        target: HttpTarget,
    },
}

#[derive(Args, Debug)]
pub struct SchemaFile {
    /// The subject, such as sensors-value
    pub subject: String,
    /// The schema: an .avsc, .proto or .json file, or - for standard input
    pub file: PathBuf,
    /// avro, protobuf or json [default: by the file's extension]
    #[arg(long = "type", value_name = "TYPE")]
    pub kind: Option<String>,
    /// A schema that this one refers to; may be repeated
    #[arg(long, value_name = "NAME=SUBJECT:VERSION")]
    pub reference: Vec<String>,
    #[command(flatten)]
    pub target: HttpTarget,
}

#[derive(Args, Debug)]
pub struct Decoding {
    /// Do not decode Avro, Protobuf and JSON Schema records
    #[arg(long)]
    pub raw: bool,
    /// Get schemas from this gateway if you may not read the topic _schemas [env: WEIR_HTTP]
    #[arg(long, value_name = "HOST:PORT", conflicts_with = "raw")]
    pub http: Option<String>,
}
