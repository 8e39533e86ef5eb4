//! Recognises the tokens of well-known services by their form.

/// How the tokens of Hugging Face, GitHub, GitLab, OpenAI, Anthropic and W&B begin.
const TOKEN_PREFIXES: [&str; 8] = [
    "hf_",
    "ghp_",
    "gho_",
    "github_pat_",
    "glpat-",
    "sk-proj-",
    "sk-ant-",
    "wandb_v1_",
];
/// GitLab's tokens are the shortest.
const MIN_TOKEN_BYTES: usize = 20;
/// The id of an AWS key, beside which its secret usually stands.
const AWS_KEY_PREFIX: &str = "AKIA";
const AWS_KEY_BYTES: usize = 20;

/// Whether a word of `text` is such a token.
#[must_use]
pub fn has_known_token(text: &str) -> bool {
    let is_boundary =
        |symbol: char| !symbol.is_ascii_alphanumeric() && !['_', '-'].contains(&symbol);
    text.split(is_boundary).any(is_token)
}

/// Names and placeholders such as `hf_hub_download` or `hf_xxxx` lack a long run of random letters.
fn is_token(word: &str) -> bool {
    if word.starts_with(AWS_KEY_PREFIX) && word.len() == AWS_KEY_BYTES {
        let is_allowed = |byte: u8| byte.is_ascii_uppercase() || byte.is_ascii_digit();
        return word.bytes().all(is_allowed)
            && !word.ends_with("EXAMPLE")
            && !word.ends_with("XXXX");
    }
    let rest = TOKEN_PREFIXES
        .iter()
        .find_map(|prefix| word.strip_prefix(prefix));
    rest.is_some_and(|rest| {
        let capitals = rest.bytes().filter(u8::is_ascii_uppercase).count();
        let has_lower_case = rest.bytes().any(|byte| byte.is_ascii_lowercase());
        // About half of a token's letters are capitals, and far fewer of a name's.
        rest.len() >= MIN_TOKEN_BYTES && has_lower_case && capitals * 4 > rest.len()
    })
}
