//! Turns a schema and its imports into resolved descriptors, without touching the file system.

use std::collections::{BTreeSet, HashMap, HashSet};

use base64ct::{Base64, Encoding};
use prost::Message;
use prost_reflect::prost_types::FileDescriptorProto;
use prost_reflect::{DescriptorPool, FileDescriptor};
use weir_protocol::small::OrderBy;

use super::guard::{ComplexityLimits, EDITIONS};
use super::{Import, Invalid, builtin, shorten, wire};

/// The file name that Confluent's registry gives to a serialized schema.
const ROOT: &str = "default";

/// The longest chain of imports: every reference of a schema, and then built-in files.
const IMPORT_DEPTH_MAX: usize = 128;

pub struct Compiled {
    descriptor: FileDescriptor,
    header: FileDescriptorProto,
}

/// A file that has been parsed but not resolved.
struct Source {
    /// The file's name and imports.
    header: FileDescriptorProto,
    /// The rest of the descriptor. It stays encoded because `prost` would drop custom options.
    body: Vec<u8>,
}

#[derive(Default)]
struct Compiler<'a> {
    imports: &'a [Import<'a>],
    pool: DescriptorPool,
    guard: ComplexityLimits,
    /// The files that importing each loaded file makes visible: itself and its public imports.
    exports: HashMap<String, HashSet<String>>,
    loading: Vec<String>,
}

pub fn compile(text: &str, imports: &[Import<'_>]) -> Result<Compiled, Invalid> {
    if text.trim().is_empty() {
        return Err(Invalid("the schema is empty".into()));
    }
    let mut compiler = Compiler { imports, ..Compiler::default() };
    let header = compiler.read(ROOT, text).and_then(|source| compiler.add(source));
    let header = header.map_err(|reason| Invalid(shorten(&reason, 1000)))?;
    let descriptor = compiler.pool.get_file_by_name(ROOT).expect("the file was just added");
    Ok(Compiled { descriptor, header })
}

impl Compiled {
    /// The resolved file. Its list of imports is not the original one; [`Self::header`] has that.
    pub fn descriptor(&self) -> &FileDescriptor {
        &self.descriptor
    }

    pub fn header(&self) -> &FileDescriptorProto {
        &self.header
    }

    pub fn serialized(&self) -> Result<Vec<u8>, Invalid> {
        let body = without_header(&self.descriptor.encode_to_vec()).map_err(Invalid)?;
        Ok([self.header.encode_to_vec(), body].concat())
    }
}

impl Compiler<'_> {
    fn read(&mut self, path: &str, text: &str) -> Result<Source, String> {
        // Any `.proto` text with a declaration has characters that base64 does not.
        let (file, body) = if let Ok(bytes) = Base64::decode_vec(text.trim()) {
            let invalid = |reason| format!("neither .proto text nor a valid descriptor: {reason}");
            let bytes = without_fields(&bytes, &[SOURCE_CODE_INFO]).map_err(invalid)?;
            self.guard.check_encoded(&bytes)?;
            let file = FileDescriptorProto::decode(&*bytes).map_err(|e| invalid(e.to_string()))?;
            (file, without_header(&bytes)?)
        } else {
            let text = text.trim_start_matches('\u{feff}');
            self.guard.check_text(text)?;
            // Only the `Debug` form of the error has the line and column.
            let file = protox::file::File::from_source("", text).map_err(|error| {
                let error = format!("{error:?}");
                error.strip_prefix(':').map_or(error.clone(), |rest| format!("line {rest}"))
            })?;
            let file = FileDescriptorProto { source_code_info: None, ..file.into() };
            let body = without_header(&file.encode_to_vec())?;
            (file, body)
        };
        match file.syntax.as_deref() {
            None | Some("proto2" | "proto3") => {}
            Some("editions") => return Err(EDITIONS.into()),
            Some(other) => return Err(format!("unknown syntax {other:?}")),
        }
        self.guard.check_file(&file)?;
        Ok(Source { header: header(path, &file), body })
    }

    /// Adds a file to the pool after its imports, and returns its header.
    fn add(&mut self, Source { header, body }: Source) -> Result<FileDescriptorProto, String> {
        let path = header.name().to_string();
        self.loading.push(path.clone());
        let mut visible = BTreeSet::new();
        let mut exported = HashSet::from([path.clone()]);
        for (index, import) in (0..).zip(&header.dependency) {
            self.load(import)?;
            let files = self.exports.get(import).into_iter().flatten().cloned();
            if header.public_dependency.binary_search(&index).is_ok() {
                exported.extend(files.clone());
            }
            visible.extend(files);
        }
        self.loading.pop();

        // prost-reflect 0.16 misses chains of public imports and takes exponential time on
        // diamonds, so it gets every visible file as a plain import.
        let dependency = visible.into_iter().collect();
        let flat = FileDescriptorProto { name: Some(path.clone()), dependency, ..<_>::default() };
        let bytes = [flat.encode_to_vec(), body].concat();
        self.pool.decode_file_descriptor_proto(&*bytes).map_err(|error| match path.as_str() {
            ROOT => error.to_string(),
            _ => format!("in the import {path:?}: {error}"),
        })?;
        self.exports.insert(path, exported);
        Ok(header)
    }

    fn load(&mut self, path: &str) -> Result<(), String> {
        if self.exports.contains_key(path) {
            return Ok(());
        }
        if self.loading.iter().any(|loading| loading == path) {
            return Err(format!("the import {path:?} is circular"));
        }
        if self.loading.len() > IMPORT_DEPTH_MAX {
            return Err(format!("imports are nested more than {IMPORT_DEPTH_MAX} deep"));
        }
        // A reference cannot replace a well-known type, whose JSON form depends on its fields.
        let source = if let Some(file) = builtin::well_known(path) {
            Source { header: header(path, &file), body: without_header(&file.encode_to_vec())? }
        } else {
            let given = self.imports.iter().rfind(|import| import.name == path).map(|i| i.text);
            let builtin = builtin::text(path);
            let Some(text) = given.or(builtin.as_deref()) else {
                return Err(format!("the import {path:?} is not among the schema's references"));
            };
            self.read(path, text).map_err(|reason| format!("in the import {path:?}: {reason}"))?
        };
        self.add(source).map(drop)
    }
}

/// Returns a file's name and its imports without duplicates, the public ones last.
fn header(path: &str, file: &FileDescriptorProto) -> FileDescriptorProto {
    let paths = |indexes: &[i32]| -> HashSet<&String> {
        let indexes: HashSet<_> = indexes.iter().collect();
        indexes.into_iter().filter_map(|i| file.dependency.get(usize::try_from(*i).ok()?)).collect()
    };
    let (public, weak) = (paths(&file.public_dependency), paths(&file.weak_dependency));
    let mut seen = HashSet::new();
    let mut imports: Vec<_> = file.dependency.iter().filter(|path| seen.insert(*path)).collect();
    imports.order_by_key(|path| public.contains(path));
    let mut header = FileDescriptorProto { name: Some(path.into()), ..<_>::default() };
    for (index, import) in (0..).zip(imports) {
        header.dependency.push(import.clone());
        if public.contains(import) {
            header.public_dependency.push(index);
        } else if weak.contains(import) {
            header.weak_dependency.push(index);
        }
    }
    header
}

/// Field numbers of `FileDescriptorProto`: `name` and the three lists of imports.
const HEADER: [u32; 4] = [1, 3, 10, 11];
const SOURCE_CODE_INFO: u32 = 9;

fn without_header(descriptor: &[u8]) -> Result<Vec<u8>, String> {
    without_fields(descriptor, &HEADER)
}

fn without_fields(message: &[u8], numbers: &[u32]) -> Result<Vec<u8>, String> {
    let mut reader = wire::Reader::new(message);
    let mut kept = Vec::with_capacity(message.len());
    while let Some((number, value)) = reader.field()? {
        if !numbers.contains(&number) {
            wire::put_field(&mut kept, number, value);
        }
    }
    Ok(kept)
}
