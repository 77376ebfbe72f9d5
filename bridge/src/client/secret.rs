//! Passwords and other secrets: read from where they are configured, and never logged.

use std::fmt;
use std::fs::File;
use std::io::Read;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::SystemTime;

use crate::text;

/// Longer than any token, and no trap when somebody names the wrong file.
const BYTES_MAX: u64 = 64 << 10;

/// A secret, or the file that it is read from each time it is needed: people exchange it there.
#[derive(Clone, PartialEq, Eq)]
pub enum Secret {
    File(PathBuf),
    Text(Arc<str>),
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Secret::File(path) => write!(f, "the contents of {}", path.display()),
            Secret::Text(_) => write!(f, "an inline value"),
        }
    }
}

impl Secret {
    /// Without the line ends behind it. An error names the file, not what is in it.
    pub fn read(&self) -> Result<String, String> {
        let path = match self {
            Secret::File(path) => path,
            Secret::Text(text) => return Ok(text.to_string()),
        };
        let named = |why: String| format!("{}: {why}", path.display());
        let mut bytes = Vec::new();
        File::open(path)
            .and_then(|file| file.take(BYTES_MAX + 1).read_to_end(&mut bytes))
            .map_err(|error| named(error.to_string()))?;
        if bytes.len() as u64 > BYTES_MAX {
            return Err(named(format!(
                "it is longer than {BYTES_MAX} bytes: is it the right file?"
            )));
        }
        let text = text::decode(&bytes).map_err(named)?;
        let text = text.trim_end_matches(['\r', '\n']);
        if text.is_empty() {
            return Err(named("it is empty".into()));
        }
        Ok(text.into())
    }

    /// When its file was changed last.
    pub fn changed(&self) -> Option<SystemTime> {
        match self {
            Secret::File(path) => std::fs::metadata(path).and_then(|file| file.modified()).ok(),
            Secret::Text(_) => None,
        }
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn a_password_is_the_same_however_its_file_was_saved() {
        let path = std::env::temp_dir().join(format!("weir-secret-{}", std::process::id()));
        let secret = Secret::File(path.clone());
        for saved in ["wa ter ", "wa ter \n", "wa ter \r\n", "\u{feff}wa ter \r\n"] {
            std::fs::write(&path, saved).unwrap();
            assert_eq!(secret.read().unwrap(), "wa ter ");
        }
        std::fs::write(&path, "\n").unwrap();
        assert!(secret.read().unwrap_err().contains("empty"));
        std::fs::write(&path, "x".repeat(70_000)).unwrap();
        assert!(secret.read().unwrap_err().contains("longer than"));
        std::fs::remove_file(&path).unwrap();
        assert!(secret.read().unwrap_err().contains("weir-secret"));
        assert!(!format!("{:?}", Secret::Text("water".into())).contains("water"));
    }
}
