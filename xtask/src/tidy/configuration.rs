//! Generates `docs/operations/configuration.md`, the reference of both configuration files, from the types that read them.

use std::fmt::Write as _;

use syn::{Attribute, Data, DeriveInput, Expr, ExprLit, Field, GenericArgument, Lit, Meta, PathArguments, Type};

use super::Finding;
use super::source::SourceFile;

/// Path of the page, relative to the checkout.
pub(super) const PAGE: &str = "docs/operations/configuration.md";

/// Configuration file, program, and source files of the types that read it. The first struct `Config` is the file's top level.
const FILES: [(&str, &str, &[&str]); 2] = [
    (
        "controller.toml",
        "berth-controller",
        &["controller/src/config.rs", "controller/src/config/login.rs", "controller/src/config/web.rs"],
    ),
    ("hostd.toml", "berth-hostd", &["hostd/src/config.rs"]),
];

const INTRODUCTION: &str = "# Configuration reference

`berth-controller` reads `/etc/berth/controller.toml`, `berth-hostd` reads `/etc/berth/hostd.toml`; `--config` names another file. Both are TOML.
Unknown settings are rejected with their place in the file. `--check-config` checks a file and starts nothing. Changes take effect at the next
start of the daemon.

Settings before the first `[section]` are general; those of a section follow its heading.
";

/// A TOML table of settings, and the struct that reads it.
struct Table {
    name: String,
    docs: String,
    fields: Vec<Field>,
}

pub(super) fn reference(sources: &[SourceFile]) -> Result<String, String> {
    let mut page = INTRODUCTION.to_owned();
    for (file, program, paths) in FILES {
        let mut tables = Vec::new();
        for path in paths {
            let source =
                sources.iter().find(|source| source.path == *path).ok_or_else(|| format!("{path} is missing"))?;
            tables.extend(tables_of(&source.text).map_err(|error| format!("{path}: {error}"))?);
        }
        let _ = write!(page, "\n## {file}\n\nRead by `{program}`.\n");
        let config =
            tables.iter().find(|table| table.name == "Config").ok_or_else(|| format!("no struct Config for {file}"))?;
        write_table(&mut page, config, &tables, "")?;
    }
    Ok(page)
}

/// Checks that the page matches the types.
pub(super) fn is_current(sources: &[SourceFile], page: &str) -> Vec<Finding> {
    let finding = |what: String| Finding {
        rule: "configuration reference",
        what,
        why: "operators use this page to write configuration files",
        fix: "run ./x fix, which generates the page from the comments of the configuration types".to_owned(),
    };
    match reference(sources) {
        Ok(expected) if expected == page => Vec::new(),
        Ok(_) => vec![finding(format!("{PAGE} is out of date"))],
        Err(problem) => vec![finding(format!("cannot generate {PAGE}: {problem}"))],
    }
}

/// The structs of a source file that serde deserializes.
fn tables_of(text: &str) -> Result<Vec<Table>, syn::Error> {
    let mut tables = Vec::new();
    // rustfmt puts the closing brace of a top-level item at the start of a line.
    for item in text.split("\n}\n") {
        let Some(at) = item.rfind("\npub struct ") else { continue };
        let start = item[..at].rfind("\n\n").map_or(0, |blank| blank + 2);
        let input: DeriveInput = syn::parse_str(&format!("{}\n}}", &item[start..]))?;
        let Data::Struct(data) = input.data else { continue };
        let fields = data.fields.into_iter().collect();
        tables.push(Table { name: input.ident.to_string(), docs: docs_of(&input.attrs), fields });
    }
    Ok(tables)
}

fn write_table(page: &mut String, table: &Table, tables: &[Table], path: &str) -> Result<(), String> {
    page.push_str("\n| setting | value | default | meaning |\n|---|---|---|---|\n");
    let mut sections = Vec::new();
    for field in &table.fields {
        let name = field.ident.as_ref().map_or_default(ToString::to_string);
        let (kind, inner) =
            value_of(&field.ty).ok_or_else(|| format!("{name}: no description for its type; add one to value_of"))?;
        if let Some(section) = tables.iter().find(|table| table.name == inner) {
            sections.push((name, kind, is_optional(field), section));
            continue;
        }
        let (meaning, default) = split_default(&docs_of(&field.attrs));
        let default = match default {
            Some(default) => default,
            None if is_optional(field) => "none".to_owned(),
            None => "required".to_owned(),
        };
        let _ = writeln!(page, "| `{name}` | {kind} | {default} | {meaning} |");
    }
    for (name, kind, optional, section) in sections {
        let path = format!("{path}{name}");
        let heading = if kind.starts_with("list") { format!("[[{path}]]") } else { format!("[{path}]") };
        let needed = if optional { "Optional." } else { "Required." };
        let _ = write!(page, "\n### `{heading}`\n\n{} {needed}\n", section.docs);
        write_table(page, section, tables, &format!("{path}."))?;
    }
    Ok(())
}

/// Description of the values of a type for the page, and the name of the type.
fn value_of(ty: &Type) -> Option<(String, String)> {
    let Type::Path(path) = ty else { return None };
    let segment = path.path.segments.last()?;
    let name = segment.ident.to_string();
    if let PathArguments::AngleBracketed(arguments) = &segment.arguments {
        let Some(GenericArgument::Type(inner)) = arguments.args.first() else { return None };
        let (kind, inner) = value_of(inner)?;
        return Some(if name == "Vec" { (format!("list: {kind}"), inner) } else { (kind, inner) });
    }
    let kind = match name.as_str() {
        "String" => "text",
        "PathBuf" => "path",
        "bool" => "`true` or `false`",
        "u16" | "u32" | "u64" | "NonZeroU32" => "number",
        "BitRate" => "rate",
        "Bytes" => "size, such as `4MiB`",
        "IpNet" => "subnet, such as `10.0.0.0/24`",
        "IpAddr" => "IP address",
        "SocketAddr" => "`address:port`",
        "Name" => "name",
        "ClusterId" => "cluster ID",
        "Uuid" => "UUID",
        "ThreadSet" => "CPU list, such as `0-3,8`",
        "DeviceClass" => "a section for each [class](devices.md#classes)",
        "InterfaceName" => "a section with a value for each interface",
        "DeviceFilter" => "PCI address or `vendor:product`",
        _ => "",
    };
    Some((kind.to_owned(), name))
}

fn is_optional(field: &Field) -> bool {
    let has_default = field.attrs.iter().any(|attribute| {
        attribute.path().is_ident("serde")
            && matches!(&attribute.meta, Meta::List(list) if list.tokens.to_string().starts_with("default"))
    });
    let is_option =
        matches!(&field.ty, Type::Path(path) if path.path.segments.last().is_some_and(|last| last.ident == "Option"));
    has_default || is_option
}

fn docs_of(attributes: &[Attribute]) -> String {
    let lines = attributes.iter().filter_map(|attribute| match &attribute.meta {
        Meta::NameValue(pair) if pair.path.is_ident("doc") => match &pair.value {
            Expr::Lit(ExprLit { lit: Lit::Str(text), .. }) => Some(text.value().trim().to_owned()),
            _ => None,
        },
        _ => None,
    });
    lines.collect::<Vec<_>>().join(" ").replace('|', "\\|")
}

/// Separates the sentence that begins with "Default" from the rest of a comment.
fn split_default(docs: &str) -> (String, Option<String>) {
    let Some(at) = docs.find("Default") else { return (docs.to_owned(), None) };
    let rest = docs[at + "Default".len()..].trim_start_matches(':').trim();
    // A sentence ends with a full stop and a blank; paths and numbers have other full stops.
    let end = rest.find(". ").unwrap_or_else(|| rest.strip_suffix('.').map_or(rest.len(), str::len));
    let after = rest[end..].trim_start_matches('.').trim();
    (format!("{} {after}", docs[..at].trim()).trim().to_owned(), Some(rest[..end].to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SOURCE: &str = "
/// The file.
#[derive(Deserialize)]
pub struct Config {
    /// Its name.
    pub name: Name,
    /// Where data is stored. Default `/var/lib/x.d`. Must exist.
    #[serde(default = \"data\")]
    pub data: PathBuf,
    /// Certificates.
    pub tls: Option<Tls>,
}

/// Certificates of the daemon.
pub struct Tls {
    /// The CA certificate.
    pub ca: Vec<PathBuf>,
}
";

    #[test]
    fn tables_show_values_defaults_and_sections() {
        let tables = tables_of(SOURCE).unwrap();
        let mut page = String::new();
        write_table(&mut page, &tables[0], &tables, "").unwrap();
        assert_eq!(
            page,
            "
| setting | value | default | meaning |
|---|---|---|---|
| `name` | name | required | Its name. |
| `data` | path | `/var/lib/x.d` | Where data is stored. Must exist. |

### `[tls]`

Certificates of the daemon. Optional.

| setting | value | default | meaning |
|---|---|---|---|
| `ca` | list: path | required | The CA certificate. |
"
        );
    }

    #[test]
    fn outdated_page_is_found() {
        let source = |path: &str| SourceFile { path: path.to_owned(), text: SOURCE.to_owned() };
        let sources: Vec<_> = FILES.iter().flat_map(|(.., paths)| paths.iter().map(|path| source(path))).collect();
        assert_eq!(is_current(&sources, "old").len(), 1);
        assert_eq!(is_current(&sources, &reference(&sources).unwrap()), []);
    }
}
