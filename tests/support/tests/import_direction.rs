//! Modules of `src/` are in the folder of their layer, and import only those modules of their crate that stand before them in the
//! section "Modules" of ARCHITECTURE.md. The compiler checks the order of the crates.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..")
}

struct Module {
    name: String,
    /// Relative to `src/`, without `.rs`.
    path: PathBuf,
}

/// The modules in the first column of the tables, in order. The heading of a table names their folder, if they have one.
fn module_order(architecture: &str) -> Vec<Module> {
    let section = architecture.split("\n## Modules\n").nth(1).expect("a section on modules");
    let section = section.split("\n## ").next().expect("text before the next section");
    let mut modules = Vec::new();
    for table in section.split("\n### ").skip(1) {
        let heading = table.lines().next().expect("a heading");
        let folder = heading.split('`').nth(1).unwrap_or_default().trim_end_matches('/');
        let cells = table.lines().filter(|line| line.starts_with("| `")).filter_map(|row| row.split('|').nth(1));
        for name in cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).filter(|name| !name.ends_with('/')) {
            let path = if folder == name { PathBuf::from(name) } else { Path::new(folder).join(name) };
            modules.push(Module { name: name.to_owned(), path });
        }
    }
    modules
}

fn source_files(directory: &Path, found: &mut Vec<PathBuf>) {
    for entry in fs::read_dir(directory).expect("a readable directory") {
        let path = entry.expect("a readable entry").path();
        if path.is_dir() {
            source_files(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// Tests may import everything: files that end with `_test.rs`, folders of tests, and test modules inside of files.
fn is_test(path: &Path) -> bool {
    path.iter().filter_map(|part| part.to_str()).any(|part| {
        let name = part.trim_end_matches(".rs");
        matches!(name, "test" | "tests" | "testing" | "sample") || name.ends_with("_test")
    })
}

/// The source text without its test modules.
fn without_tests(source: &str) -> String {
    let mut parts = source.split("#[cfg(test)]\nmod ");
    let mut code = parts.next().expect("text before the tests").to_owned();
    for part in parts {
        let is_file = part.split_whitespace().next().is_some_and(|name| name.ends_with(';'));
        let end = if is_file { "\n" } else { "\n}\n" };
        code.push_str(part.split_once(end).map_or("", |(_, rest)| rest));
    }
    code
}

/// The modules that a source text names with `crate::`.
fn imports(source: &str) -> BTreeSet<String> {
    let code = without_tests(source);
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    let paths = lines.flat_map(|line| line.split("crate::").skip(1));
    let is_name = |c: char| c.is_ascii_alphanumeric() || c == '_';
    paths.map(|path| path.split(|c| !is_name(c)).next().unwrap_or_default().to_owned()).collect()
}

/// The violations of the layers and the import order in one file of `src/`.
fn faults(order: &[Module], file: &Path, source: &str) -> Vec<String> {
    let shown = file.display();
    let Some(position) = order.iter().position(|module| file.with_extension("").starts_with(&module.path)) else {
        return vec![format!("{shown} is in no module of ARCHITECTURE.md, or in the folder of another layer")];
    };
    let imports = imports(source);
    let is_root = |module: &Module| matches!(module.name.as_str(), "broker" | "program");
    let is_in_same_crate =
        |other: &Module| match order[position].path.parent().filter(|layer| !layer.as_os_str().is_empty()) {
            Some(layer) => other.path.starts_with(layer),
            None => is_root(&order[position]) && is_root(other),
        };
    let later =
        order[position + 1..].iter().filter(|module| is_in_same_crate(module) && imports.contains(&module.name));
    let own = &order[position].name;
    later
        .map(|module| format!("{shown} imports {}, which stands after {own} in ARCHITECTURE.md", module.name))
        .collect()
}

fn documented_order() -> Vec<Module> {
    module_order(&fs::read_to_string(root().join("ARCHITECTURE.md")).expect("ARCHITECTURE.md"))
}

#[test]
fn modules_only_import_modules_that_stand_before_them() {
    let src = root().join("src").canonicalize().expect("the source folder");
    let order = documented_order();
    let mut files = Vec::new();
    source_files(&src, &mut files);
    let mut wrong = Vec::new();
    for file in files {
        let relative = file.strip_prefix(&src).expect("a path in the source folder");
        // The root of a crate declares all its modules.
        if !is_test(relative) && !relative.ends_with("lib.rs") && !relative.ends_with("main.rs") {
            wrong.extend(faults(&order, relative, &fs::read_to_string(&file).expect("a readable file")));
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn an_import_against_the_order_or_a_module_in_another_layer_is_found() {
    let order = documented_order();
    let count = |file: &str, source: &str| faults(&order, Path::new(file), source).len();
    assert_eq!(count("records/fetch/read.rs", "use crate::commit::Lanes;\nuse crate::upload::Uploader;"), 0);
    assert_eq!(count("records/fetch/read.rs", "use crate::produce::Routes;"), 1);
    assert_eq!(count("cluster/zone/mod.rs", "use crate::cache::Cache;\nuse crate::cost::Dollars;"), 2);
    assert_eq!(count("broker/run.rs", "use crate::program::serve;"), 1);
    assert_eq!(count("api/report.rs", "use crate::mirror::MIRROR_TAG;"), 0);
    assert_eq!(count("cluster/fetch/read.rs", ""), 1);
    assert_eq!(count("fetch/read.rs", ""), 1);
}

#[test]
fn imports_in_comments_and_tests_do_not_count() {
    let found = imports(
        "use crate::api::Api;\n// crate::metadata\n#[cfg(test)]\nmod x;\n#[cfg(test)]\nmod tests {\n    crate::y\n}\nuse crate::types::X;",
    );
    assert_eq!(found, BTreeSet::from(["api".to_owned(), "types".to_owned()]));
}
