//! An error either has its cause in its message or returns it from `source()`. With both, it would be printed twice.

use std::fs;
use std::path::Path;

/// The messages of variants that contain the field which `thiserror` returns from `source()`.
fn repeated_causes(code: &str) -> Vec<&str> {
    let variants = code.split("#[error(").skip(1).filter_map(|rest| rest.split_once(")]\n"));
    let repeats = |(message, rest): &(&str, &str)| {
        let fields = rest.split("\n}").next().unwrap_or(rest);
        let is_first_a_source = fields.contains("(#[from]") || fields.contains("(#[source]");
        message.contains("{source") || (is_first_a_source && message.contains("{0"))
    };
    variants.filter(repeats).map(|(message, _)| message).collect()
}

fn check_directory(directory: &Path, found: &mut Vec<String>) {
    for entry in fs::read_dir(directory).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            check_directory(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let code = fs::read_to_string(&path).unwrap();
            let without_tests = code.split("#[cfg(test)]\nmod tests {").next().unwrap();
            found.extend(repeated_causes(without_tests).iter().map(|message| format!("{}: {message}", path.display())));
        }
    }
}

#[test]
fn no_error_message_contains_its_source() {
    let mut found = Vec::new();
    for directory in ["../../src", "../../raft/src"] {
        check_directory(&Path::new(env!("CARGO_MANIFEST_DIR")).join(directory), &mut found);
    }
    assert!(found.is_empty(), "{found:#?}");
}

#[test]
fn repeated_causes_are_found() {
    let code = r#"
    #[error("a: {0}")]
    A(#[from] io::Error),
    #[error("b: {source}")]
    B { source: io::Error },
    #[error("c: {0}")]
    C(io::Error),
    #[error("d")]
    D(#[from] fmt::Error),
"#;
    assert_eq!(repeated_causes(code), [r#""a: {0}""#, r#""b: {source}""#]);
}
