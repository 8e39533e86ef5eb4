//! Tests of what is changed in a lock file, and what is kept.

use super::*;

const EXAMPLE: &str = r#"
lock-version = "1.0"
[[packages]]
name = "private"
index = "https://ada:secret@index.example/simple"
wheels = [{ url = "https://ada:secret@index.example/a.whl", size = 7, upload-time = 2026-01-02T03:04:05Z }]
[[packages]]
name = "project"
directory = { path = ".", editable = true }
[[packages]]
name = "vendored"
wheels = [{ url = "file:///code/my%20wheels/b.whl" }]
[[packages]]
name = "shared"
archive = { path = "/shared/c.whl" }
"#;

fn portable_example() -> Lock {
    let mut lock = Lock::for_python(EXAMPLE.as_bytes(), "3.12".to_owned()).unwrap();
    lock.make_portable(|path| Ok(path.strip_prefix("/code").unwrap_or(path).to_owned()))
        .unwrap();
    Lock::parse(lock.to_toml().as_bytes()).unwrap()
}

#[test]
fn pinned_lock_has_no_credentials_and_keeps_other_fields() {
    let text = portable_example().to_toml();
    assert!(!text.contains("ada") && !text.contains("secret"), "{text}");
    assert!(text.contains("https://index.example/a.whl"), "{text}");
    assert!(
        text.contains("upload-time = 2026-01-02T03:04:05Z"),
        "{text}"
    );
}

#[test]
fn packages_in_the_code_are_separated_from_the_others() {
    let mut lock = portable_example();
    let local = lock.split_off_local();
    assert_eq!([lock.package_count(), local.package_count()], [2, 2]);
    assert_eq!(lock.download_bytes(), 7);
    assert!(local.to_toml().contains(r#"path = "my wheels/b.whl""#));
    assert!(!local.to_toml().contains("editable"));
}

#[test]
fn lock_cannot_name_a_program_as_its_python() {
    let text = portable_example()
        .to_toml()
        .replace("3.12", "/shared/python");
    assert!(Lock::parse(text.as_bytes()).is_err());
}
