//! Reads the module tree of each cargo target: its files, their names and the paths in their code.
//!
//! It works on tokens, so it also sees the bodies of macros and code behind any feature. It expands
//! no macro and knows no types.

use std::collections::{BTreeMap, BTreeSet};

use super::Source;

/// The folders in which cargo discovers targets, and the kind of these in a manifest's `auto` keys.
const DISCOVERED: [(&str, &str); 4] =
    [("src/bin", "bins"), ("benches", "benches"), ("examples", "examples"), ("tests", "tests")];

/// The texts of the repository's files, by path.
pub(crate) type Files<'a> = BTreeMap<&'a str, &'a str>;

/// The segments of a path such as `crate::a::B`.
pub(crate) type Segments<'a> = Vec<&'a str>;

/// A module, in a file of its own or inline.
#[derive(Default)]
pub(crate) struct Module<'a> {
    pub(crate) file: &'a str,
    pub(crate) is_test: bool,
    /// The names of its items.
    pub(crate) items: BTreeSet<&'a str>,
    pub(crate) macros: BTreeSet<&'a str>,
    pub(crate) imports: Vec<Import<'a>>,
    /// The paths in its code, without those of `use` and of tests. A macro call ends with `!`.
    pub(crate) paths: BTreeSet<Segments<'a>>,
}

/// One leaf of a `use` tree.
pub(crate) struct Import<'a> {
    /// The name that it binds, or `*`.
    pub(crate) name: &'a str,
    pub(crate) path: Segments<'a>,
}

/// The modules of a target by their paths. The root has the empty path.
pub(crate) type Tree<'a> = BTreeMap<Segments<'a>, Module<'a>>;

pub(crate) fn files(sources: &[Source]) -> Files<'_> {
    sources.iter().map(|source| (source.path.as_str(), source.text.as_str())).collect()
}

/// The root files of all targets: those that a manifest names, and those that cargo discovers.
pub(crate) fn roots<'a>(files: &Files<'a>) -> Vec<&'a str> {
    let mut roots = Vec::new();
    for (path, manifest) in files {
        let Some(package) = path.strip_suffix("Cargo.toml") else { continue };
        let named = manifest.lines().filter_map(|line| line.strip_prefix("path = "));
        for file in named.chain(["build.rs", "src/lib.rs", "src/main.rs"]) {
            let file = join(parent(path), file.trim_matches('"'));
            roots.extend(files.get_key_value(&*file).map(|(file, _)| *file));
        }
        for (folder, kind) in DISCOVERED {
            if manifest.contains(&format!("\nauto{kind} = false")) {
                continue;
            }
            let folder = format!("{package}{folder}/");
            roots.extend(files.keys().filter(|file| {
                let name = file.strip_prefix(&folder).unwrap_or_default();
                name.ends_with(".rs") && !name.trim_end_matches("/main.rs").contains('/')
            }));
        }
    }
    roots
}

/// Reads the target with this root file.
pub(crate) fn tree<'a>(files: &Files<'a>, root: &'a str) -> Tree<'a> {
    let mut reader = Reader { files, tree: Tree::new() };
    let module = Module { file: root, ..Module::default() };
    reader.read(Vec::new(), module, parent(root), &tokens(files[root]));
    reader.tree
}

struct Reader<'a, 'f> {
    files: &'f Files<'a>,
    tree: Tree<'a>,
}

impl<'a> Reader<'a, '_> {
    /// Adds `module` and its descendants, whose files are in `folder`.
    fn read(&mut self, name: Segments<'a>, mut module: Module<'a>, folder: &str, code: &[&'a str]) {
        let mut at = 0;
        let mut tests_end = 0;
        let mut explicit_file = None;
        while at < code.len() {
            let rest = &code[at..];
            let is_test = module.is_test || at < tests_end;
            at += match rest {
                ["#", "[", "cfg", "(", "test", ..]
                | ["#", "[", "cfg", "(", "all", "(", "test", ..] => {
                    tests_end = tests_end.max(at + item_length(rest));
                    1
                }
                ["#", "[", "path", "=", file, ..] => {
                    explicit_file = Some(join(parent(module.file), file.trim_matches('"')));
                    5
                }
                // With `cfg_attr`, a second file replaces the usual one. It counts as a sibling.
                ["path", "=", file, ")", "]", "mod", ..] => {
                    let name = [&name[..], &[*file]].concat();
                    self.read_file(
                        name,
                        is_test,
                        folder,
                        Some(join(folder, file.trim_matches('"'))),
                    );
                    5
                }
                ["mod", child, ";" | "{", ..] => {
                    let length = item_length(rest);
                    let name = [&name[..], &[*child]].concat();
                    let folder = join(folder, child);
                    if rest[2] == "{" {
                        let inline = Module { file: module.file, is_test, ..Module::default() };
                        self.read(name, inline, &folder, &rest[3..length - 1]);
                    } else {
                        self.read_file(name, is_test, &folder, explicit_file.take());
                    }
                    length
                }
                _ if is_test => 1,
                _ => module.read_code(rest),
            };
        }
        self.tree.insert(name, module);
    }

    /// Generated modules are not among the files, and so are left out.
    fn read_file(&mut self, name: Segments<'a>, is_test: bool, folder: &str, file: Option<String>) {
        let folder = file.as_deref().map_or(folder, parent);
        let usual = [format!("{folder}.rs"), format!("{folder}/mod.rs")];
        let mut candidates = file.iter().chain(&usual);
        if let Some((file, text)) = candidates.find_map(|file| self.files.get_key_value(&**file)) {
            self.read(name, Module { file, is_test, ..Module::default() }, folder, &tokens(text));
        }
    }
}

impl<'a> Module<'a> {
    /// Records what `code` starts with, and returns the number of its tokens.
    fn read_code(&mut self, code: &[&'a str]) -> usize {
        match code {
            ["use", next, ..] if *next != "<" => {
                let length = code.iter().position(|token| *token == ";").unwrap_or(code.len());
                self.read_use(&[], &code[1..length]);
                length
            }
            ["macro_rules", "!", name, ..] => {
                self.macros.insert(name);
                3
            }
            ["const", "fn", ..] => 1,
            ["const" | "enum" | "fn" | "static" | "struct" | "trait" | "type", name, ..] => {
                self.items.insert(name);
                2
            }
            // These name a field, a method or a variable.
            [".", name, ..] | [name, ":", ..] if is_word(name) => 2,
            [first, ..] if is_word(first) => {
                let further = code[1..].as_chunks::<2>().0.iter();
                let further = further.take_while(|pair| pair[0] == "::" && is_word(pair[1]));
                let mut path = vec![*first];
                path.extend(further.map(|pair| pair[1]));
                let length = 2 * path.len() - 1;
                if matches!(code[length..], ["!", "(" | "[" | "{", ..]) {
                    path.push("!");
                }
                self.paths.insert(path);
                length
            }
            _ => 1,
        }
    }

    fn read_use(&mut self, prefix: &[&'a str], mut tree: &[&'a str]) {
        while !tree.is_empty() {
            let length = length_until(tree, &[","]);
            let branch = tree[..length].strip_suffix(&[","]).unwrap_or(&tree[..length]);
            tree = &tree[length..];
            let end = branch.iter().position(|token| ["{", "as", "*"].contains(token));
            let (segments, tail) = branch.split_at(end.unwrap_or(branch.len()));
            let mut path = prefix.to_vec();
            path.extend(segments.iter().filter(|token| **token != "::"));
            match (tail, path.iter().rfind(|segment| **segment != "self")) {
                (["{", group @ .., "}"], _) => self.read_use(&path, group),
                ([.., name], _) | ([], Some(name)) => self.imports.push(Import { name, path }),
                ([], None) => {}
            }
        }
    }
}

/// The number of tokens of the item, statement or field that `code` starts with.
fn item_length(code: &[&str]) -> usize {
    let length = length_until(code, &[",", ";", "}"]);
    let has_generics = code[..length].iter().any(|token| ["fn", "impl"].contains(token));
    if has_generics { length_until(code, &[";", "}"]) } else { length }
}

/// The number of tokens up to and including the first of `ends` outside of brackets.
fn length_until(code: &[&str], ends: &[&str]) -> usize {
    let mut depth = 0;
    for (at, token) in code.iter().enumerate() {
        match *token {
            "(" | "[" | "{" => depth += 1,
            ")" | "]" | "}" if depth == 0 => return at,
            ")" | "]" | "}" => depth -= 1,
            _ => {}
        }
        if depth == 0 && ends.contains(token) {
            return at + 1;
        }
    }
    code.len()
}

/// Words, literals and punctuation, without comments.
fn tokens(mut text: &str) -> Vec<&str> {
    let mut tokens = Vec::new();
    loop {
        text = text.trim_start();
        if text.is_empty() {
            return tokens;
        }
        let (token, rest) = text.split_at(token_length(text));
        if !token.starts_with("//") && !token.starts_with("/*") {
            tokens.push(token);
        }
        text = rest;
    }
}

/// The length of the first token in bytes.
fn token_length(text: &str) -> usize {
    let through = |start: usize, end: &str| {
        text[start..].find(end).map_or(text.len(), |at| start + at + end.len())
    };
    match text.as_bytes() {
        [b'r', b'"' | b'#', ..] | [b'b', b'r', b'"' | b'#', ..] if is_raw_string(text) => {
            let start = through(0, "\"");
            through(start, &format!("\"{}", text[..start - 1].trim_start_matches(['b', 'r'])))
        }
        bytes @ [b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_', ..] => {
            let end = bytes.iter().position(|byte| !byte.is_ascii_alphanumeric() && *byte != b'_');
            end.unwrap_or(text.len())
        }
        [b'/', b'/', ..] => through(2, "\n"),
        [b'/', b'*', ..] => through(2, "*/"),
        [b':', b':', ..] | [b'.', b'.', ..] => 2,
        [b'\'', b'\\', ..] => through(3, "'"),
        [b'\'', ..] if text.chars().nth(2) == Some('\'') => through(1, "'"),
        // A lifetime, which may be `'static`.
        [b'\'', ..] => 1 + token_length(&text[1..]),
        [b'"', rest @ ..] => {
            let mut escaped = false;
            let end = rest.iter().position(|byte| {
                let is_end = !escaped && *byte == b'"';
                escaped = !escaped && *byte == b'\\';
                is_end
            });
            end.map_or(text.len(), |end| end + 2)
        }
        _ => text.chars().next().map_or(0, char::len_utf8),
    }
}

/// Otherwise `r#` begins a raw identifier.
fn is_raw_string(text: &str) -> bool {
    text.trim_start_matches(['b', 'r', '#']).starts_with('"')
}

fn is_word(token: &str) -> bool {
    matches!(token.as_bytes(), [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..])
}

fn parent(file: &str) -> &str {
    file.rsplit_once('/').map_or("", |(folder, _)| folder)
}

/// The path of `relative`, which may begin with `../`, from `folder`.
pub(crate) fn join(folder: &str, relative: &str) -> String {
    match relative.strip_prefix("../") {
        Some(rest) => join(parent(folder), rest),
        None if folder.is_empty() => relative.to_owned(),
        None => format!("{folder}/{relative}"),
    }
}
