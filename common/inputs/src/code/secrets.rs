//! Recognises files that contain secrets, so that they are not uploaded with a job's code. Nodes
//! keep that code, and all users see lines of it in stack traces.
//!
//! A job spec can hold secrets too. Specs are recognised by searching their text rather than by
//! parsing it, so that renamed copies, editor backups and drafts with syntax errors are found as
//! well.

use std::path::Path;

use convoy_common::limits::MAX_SPEC_BYTES;
use convoy_common::redaction::{has_known_token, redacted, redacted_spec};
use convoy_common::spec::JobSpec;

use super::rules::read_text;

/// The usual names of credentials, as patterns of a `.gitignore`.
pub(super) const CREDENTIAL_PATTERNS: &str = "
    *.key *.token *.pem *.p12 *.pfx *.backup .credentials
    .env .env.* .env~ *.env .envrc .netrc .git-credentials .pypirc .npmrc .pgpass
    .ssh id_rsa id_dsa id_ecdsa id_ed25519 .gnupg
    .aws .azure .kube .s3cfg .boto **/.docker/config.json
    .kaggle kaggle.json .huggingface **/huggingface/token **/huggingface/stored_tokens
    .comet.config .databrickscfg
    **/.config/convoy **/.config/gcloud **/.config/gh **/.config/rclone
    .bashrc .bash_profile .profile .zshrc .*_history .*.sw[a-p]";

/// Ends the first line of a private key in PEM, also within the JSON of a service account.
const PRIVATE_KEY_MARKER: &str = "PRIVATE KEY-----";
/// Shorter values are not searched for: they may be ordinary words, which many files contain.
const MIN_SECRET_BYTES: usize = 16;
const WANDB_KEY_BYTES: usize = 40;
/// Shorter passwords in code are usually examples, such as `user:secret@host`.
const MIN_PASSWORD_BYTES: usize = 8;
/// A line of PEM has this many characters.
const PEM_LINE_BYTES: usize = 64;
const QUOTES: [char; 2] = ['"', '\''];
const PADDING: [char; 4] = ['"', '\'', ' ', '\t'];

/// Searches the contents of files for the secrets of one job, and of other specs.
pub(super) struct SecretSearch {
    /// The job's signed URLs, and the values of its `[env]` variables with names such as
    /// `HF_TOKEN`.
    values: Vec<String>,
}

impl SecretSearch {
    pub(super) fn new(spec: &JobSpec) -> Self {
        let json = spec.to_json().unwrap_or_default();
        // A value counts as secret if redaction would hide it from other users.
        let shown = redacted_spec(&json);
        let is_hidden = |value: &str| shown.as_ref().is_some_and(|shown| !shown.contains(value));
        let variables = spec.env.values().map(String::as_str);
        let variables =
            variables.filter(|value| value.len() >= MIN_SECRET_BYTES && is_hidden(value));
        // Splitting the JSON at its quotes yields its strings. One that redaction shortens by a
        // secret's length is a URL with a signature or password.
        let addresses = json
            .split('"')
            .filter(|text| text.len() >= redacted(text).len() + MIN_SECRET_BYTES);
        Self {
            values: variables.chain(addresses).map(str::to_owned).collect(),
        }
    }

    /// Whether a file that is not Python has secrets.
    pub(super) fn finds_secret(&self, file: &Path) -> bool {
        // A file this large can't be a spec or a key, so only search it for secret values.
        let metadata = file.metadata();
        if metadata.is_ok_and(|metadata| metadata.len() > MAX_SPEC_BYTES as u64) {
            return self.finds_value(file);
        }
        let text = read_text(file);
        self.has_value(&text) || text.contains(PRIVATE_KEY_MARKER) || is_spec_with_secrets(&text)
    }

    /// Whether the file has one of the job's own secrets.
    fn finds_value(&self, file: &Path) -> bool {
        !self.values.is_empty() && self.has_value(&read_text(file))
    }

    pub(super) fn has_value(&self, text: &str) -> bool {
        self.values.iter().any(|value| text.contains(value))
    }
}

/// Whether `text` has a private key, a token of a well-known service, or a password in a URL.
pub(super) fn has_credential(text: &str) -> bool {
    let has_key = text
        .split(PRIVATE_KEY_MARKER)
        .skip(1)
        .any(begins_with_pem_line);
    has_key
        || has_known_token(text)
        || text.lines().any(has_wandb_key)
        || user_infos(text).any(has_literal_password)
}

/// W&B's older keys have no prefix. Git's commits look the same, so the line must name W&B.
fn has_wandb_key(line: &str) -> bool {
    let mut words = line.split(|symbol: char| !symbol.is_ascii_hexdigit());
    if !words.any(|word| word.len() == WANDB_KEY_BYTES) {
        return false;
    }
    let line = line.to_ascii_lowercase();
    line.contains("wandb.login") || (line.contains("wandb") && line.contains("key"))
}

/// Tells a password from the placeholders of format strings and of examples.
fn has_literal_password(user_info: &str) -> bool {
    user_info.split_once(':').is_some_and(|(_, password)| {
        password.len() >= MIN_PASSWORD_BYTES
            && !password.contains(['{', '<', '$', '%', '*', '['])
            && !password.to_ascii_lowercase().contains("pass")
    })
}

/// What stands before the `@` of each URL in `text`.
fn user_infos(text: &str) -> impl Iterator<Item = &str> {
    let ends_host = |symbol: char| symbol.is_whitespace() || ['/', '"', '\''].contains(&symbol);
    text.split("://").skip(1).filter_map(move |rest| {
        let authority = rest.split(ends_host).next()?;
        Some(authority.rsplit_once('@')?.0)
    })
}

/// Tells a key from code that only looks for its marker.
fn begins_with_pem_line(text: &str) -> bool {
    let text = text.trim_start_matches("\\n");
    let text =
        text.trim_start_matches(|symbol: char| symbol.is_whitespace() || QUOTES.contains(&symbol));
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"+/".contains(byte);
    text.bytes().take_while(is_base64).count() >= PEM_LINE_BYTES
}

/// Whether a file of this name lists Python packages or their indexes.
pub(super) fn is_package_file(name: &Path) -> bool {
    let is_list = name
        .extension()
        .is_some_and(|extension| extension == "txt" || extension == "in");
    let text = name.to_string_lossy();
    (is_list && (text.contains("requirements") || text.contains("constraints")))
        || ["uv.toml", "uv.lock", "pyproject.toml"]
            .iter()
            .any(|file| name.ends_with(file))
}

/// Whether a URL in `text` has a password, or a user name that is long enough to be a token.
/// A variable such as `${TOKEN}` is neither.
pub(super) fn has_url_password(text: &str) -> bool {
    user_infos(text).any(|user_info| {
        let is_token = |user: &str| user.len() >= MIN_SECRET_BYTES && !user.starts_with("${");
        match user_info.split_once(':') {
            None => is_token(user_info),
            Some((user, "")) => is_token(user),
            Some((_, password)) => !password.starts_with("${"),
        }
    })
}

/// Whether `text` is a spec with `[env]` or a signed URL, or just the `[env]` section of a spec.
fn is_spec_with_secrets(text: &str) -> bool {
    // Text with at least two of these keys is taken for a spec.
    let spec_keys = ["global_batch", "checkpoints", "script"];
    let is_spec = spec_keys.iter().filter(|key| has_key(text, key)).count() >= 2;
    if has_key(text, "env") && (is_spec || assigns_variable(text)) {
        return true;
    }
    let mut words = text.split(|symbol: char| symbol.is_whitespace() || QUOTES.contains(&symbol));
    is_spec && words.any(|word| word.contains("://") && redacted(word) != word)
}

/// Whether `key` is a key or table of TOML or JSON, even within a comment.
fn has_key(text: &str, key: &str) -> bool {
    text.match_indices(key).any(|(start, _)| {
        let before = text[..start].trim_end_matches(PADDING);
        let after = &text[start + key.len()..];
        // The word must start a line, a table name, an inline entry, a dotted part or a comment. It
        // must be followed by `":` (JSON), or by `=`, `]` or `.` (TOML).
        let begins_key =
            before.is_empty() || before.ends_with(['\n', '\r', '\0', '[', '{', ',', '.', '#']);
        let ends_key = after.starts_with("\":")
            || after
                .trim_start_matches(PADDING)
                .starts_with(['=', ']', '.']);
        let is_unclosed_table = before.ends_with('[') && after.starts_with(char::is_whitespace);
        (begins_key && ends_key) || is_unclosed_table
    })
}

/// Whether `text` has an assignment such as `HF_TOKEN = "`.
fn assigns_variable(text: &str) -> bool {
    text.match_indices('=').any(|(position, _)| {
        let name = text[..position].trim_end_matches(PADDING);
        let value = text[position + 1..].trim_start_matches([' ', '\t']);
        name.ends_with(|last: char| last.is_ascii_uppercase()) && value.starts_with(QUOTES)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const AWS_KEY_PREFIX: &str = "AKIA";

    #[test]
    fn tokens_and_keys_are_found_but_names_and_placeholders_are_not() {
        let (random, marker) = ("qW".repeat(17), PRIVATE_KEY_MARKER);
        for (text, expected) in [
            (format!("login(token='hf_{random}')"), true),
            (format!("https://ghp_{random}@git.example"), true),
            (format!("id = '{AWS_KEY_PREFIX}{}'", "Q7".repeat(8)), true),
            (format!("'{marker}\\n{random}{random}'"), true),
            (format!("'{marker}' in text"), false),
            (format!("token = 'hf_{}'", "x".repeat(34)), false),
            (format!("token = 'hf_{}'", "X".repeat(34)), false),
            (format!("{AWS_KEY_PREFIX}IOSFODNN7EXAMPLE"), false),
            (format!("wandb.login(key='{}')", "3f".repeat(20)), true),
            (format!("revision = '{}'", "3f".repeat(20)), false),
            (format!("'postgresql://ada:{random}@db.example'"), true),
            ("f'postgresql://{user}:{secret}@db'".to_owned(), false),
            ("https://user:password@example.com".to_owned(), false),
            ("hf_AutoModelForImageClassification".to_owned(), false),
        ] {
            assert_eq!(has_credential(&text), expected, "{text}");
        }
    }

    #[test]
    fn passwords_in_urls_are_found_but_variables_and_user_names_are_not() {
        for (text, expected) in [
            ("--index-url https://ada:pw@index.example/simple", true),
            ("a @ git+https://0123456789abcdef@git.example/a", true),
            ("--index-url https://ada:${PASSWORD}@index.example", false),
            ("a @ git+ssh://git@git.example:22/a@v1", false),
            (
                "url = 'https://index.example:8080' # ada@example.com",
                false,
            ),
        ] {
            assert_eq!(has_url_password(text), expected, "{text}");
        }
    }
}
