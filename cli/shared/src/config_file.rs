//! Edits a TOML configuration file while preserving its comments and formatting.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{ErrorKind, Read};
use std::path::{Path, PathBuf};

use anyhow::Context;
use convoy_client::CoordinatorAddress;
use convoy_common::document::{self, Document};
use toml_edit::{Array, ArrayOfTables, DocumentMut, Item, Table, Value, value};

/// The size limit of a file, far more than any configuration needs.
const MAX_FILE_BYTES: u64 = 1 << 20;

/// A configuration file in memory, until it is saved.
#[derive(Debug)]
pub struct ConfigFile {
    file: PathBuf,
    document: DocumentMut,
    /// The content before `clear`, to be saved as a backup file.
    backup: Option<String>,
}

impl ConfigFile {
    /// A missing file is treated as empty.
    ///
    /// # Errors
    /// If the file can't be read, or is not valid TOML.
    pub fn open(file: PathBuf) -> anyhow::Result<Self> {
        let mut text = String::new();
        let parsed = match File::open(&file)
            .and_then(|open| open.take(MAX_FILE_BYTES).read_to_string(&mut text))
        {
            Err(error) if error.kind() != ErrorKind::NotFound => Err(error.into()),
            Ok(_) | Err(_) => text.parse().map_err(anyhow::Error::new),
        };
        let document = parsed.with_context(|| format!("cannot read {}", file.display()))?;
        Ok(Self {
            file,
            document,
            backup: None,
        })
    }

    /// Changes where the file is saved. Relative paths are then resolved against the new folder.
    #[must_use]
    pub fn with_path(self, file: PathBuf) -> Self {
        Self { file, ..self }
    }

    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    /// Whether a key is set, and not to `false`.
    #[must_use]
    pub fn has(&self, key: &str) -> bool {
        self.document
            .get(key)
            .is_some_and(|item| item.as_bool() != Some(false))
    }

    /// The value of `key`, if it is a string.
    #[must_use]
    pub fn text(&self, key: &str) -> Option<String> {
        self.document.get(key)?.as_str().map(str::to_owned)
    }

    /// The value of `key` as a path, resolved against the file's folder.
    #[must_use]
    pub fn path(&self, key: &str) -> Option<PathBuf> {
        Some(self.file.parent()?.join(self.text(key)?))
    }

    /// Removes all content. `save` then keeps the old content in a `.orig` file.
    pub fn clear(&mut self) {
        let old = std::mem::take(&mut self.document);
        self.backup = (!old.is_empty()).then(|| old.to_string());
    }

    pub fn set(&mut self, key: &str, new_value: impl Into<Value>) {
        self.document[key] = value(new_value);
    }

    /// Sets a key that is not set yet.
    pub fn set_default(&mut self, key: &str, new_value: impl Into<Value>) {
        self.document.entry(key).or_insert(value(new_value));
    }

    /// Sets a key to an array of strings.
    pub fn set_list(&mut self, key: &str, texts: impl IntoIterator<Item = String>) {
        self.set(key, Array::from_iter(texts));
    }

    pub fn remove(&mut self, key: &str) {
        self.document.remove(key);
    }

    /// Sets `[[peers]]`.
    ///
    /// # Errors
    /// If an id does not fit into TOML.
    pub fn set_peers(&mut self, peers: &BTreeMap<u64, CoordinatorAddress>) -> anyhow::Result<()> {
        let mut tables = ArrayOfTables::new();
        for (id, address) in peers {
            let mut table = Table::new();
            table["id"] = value(i64::try_from(*id)?);
            table["address"] = value(address.to_string());
            tables.push(table);
        }
        self.document["peers"] = Item::ArrayOfTables(tables);
        Ok(())
    }

    /// The table `[clusters.NAME]`, created if missing. The file must have been validated.
    pub(crate) fn cluster(&mut self, name: &str) -> &mut Item {
        let mut implicit = Table::new();
        implicit.set_implicit(true);
        let clusters = self
            .document
            .entry("clusters")
            .or_insert(Item::Table(implicit));
        let is_inline = clusters.is_inline_table();
        clusters[name].or_insert(if is_inline {
            value(toml_edit::InlineTable::new())
        } else {
            toml_edit::table()
        })
    }

    /// Parses the current content as a program would when loading the file.
    ///
    /// # Errors
    /// All problems found in the content.
    pub fn validate<D: Document>(&self) -> anyhow::Result<D> {
        let name = self.file.display().to_string();
        let mut config: D = document::parse(&self.document.to_string(), &name)?;
        convoy_toml_files::expand_home(&mut config, &name)?;
        document::resolve_paths(&mut config, self.file.parent().unwrap_or(Path::new(".")));
        Ok(config)
    }

    /// Writes the file atomically, preserving its permissions.
    ///
    /// # Errors
    /// If the file cannot be written.
    pub fn save(&self) -> anyhow::Result<()> {
        if fs::read_to_string(&self.file).is_ok_and(|old| old == self.document.to_string()) {
            return Ok(());
        }
        let permissions = fs::metadata(&self.file).map(|old| old.permissions());
        convoy_files::ensure_folder(self.file.parent().unwrap_or(Path::new(".")))?;
        if let Some(old) = &self.backup {
            convoy_files::replace(&self.file.with_extension("toml.orig"), |file| {
                file.write_all(old.as_bytes())
            })?;
        }
        convoy_files::replace(&self.file, |file| write!(file, "{}", self.document))?;
        if let Ok(permissions) = permissions {
            fs::set_permissions(&self.file, permissions)?;
        }
        Ok(())
    }
}
