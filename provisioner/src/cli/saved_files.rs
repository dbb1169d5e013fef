//! What people write, as Windows, editors and spreadsheets save it: the same result as the clean file, or a message
//! that names the cause.

use crate::cli::commands::manage::registry;
use crate::cli::operations::kubeconfig;
use crate::config;
use crate::config::checked::Config;
use std::path::Path;
use yaml_rust2::YamlLoader;

const CLUSTER: &str = concat!("# Büro\n", include_str!("../../tests/fixtures/config/sound.toml"));
const KUBECONFIG: &str = "# Büro
apiVersion: v1
kind: Config
current-context: work
clusters:
- name: work
  cluster:
    server: https://work.example:6443
";
const PASSWORD: &str = "Schlüssel 0815\n";

fn utf16(text: &str, mark: bool, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
    let mark = mark.then_some('\u{feff}');
    mark.into_iter().chain(text.chars()).collect::<String>().encode_utf16().flat_map(unit).collect()
}

/// How the text is saved.
type Save = fn(&str) -> Vec<u8>;
/// A part of the message about `cluster.toml`, a kubeconfig and a password. Without one, the result is that of the
/// clean file.
type Messages = [&'static str; 3];

const SAVED: &[(&str, Save, Messages)] = &[
    ("UTF-8 with a mark", |text| format!("\u{feff}{text}").into(), [""; 3]),
    ("UTF-16", |text| utf16(text, true, u16::to_le_bytes), [""; 3]),
    ("UTF-16, big-endian", |text| utf16(text, true, u16::to_be_bytes), [""; 3]),
    ("UTF-16 without a mark", |text| utf16(text, false, u16::to_le_bytes), [""; 3]),
    ("Windows-1252", |text| text.chars().map(|c| c as u8).collect(), ["line 1 is not valid UTF-8"; 3]),
    ("another kind of file", |_| b"PK\x03\x04\0\0".into(), ["not a text file"; 3]),
    ("line ends of Windows", |text| text.replace('\n', "\r\n").into(), [""; 3]),
    ("line ends of old Macs", |text| text.replace('\n', "\r").into(), [""; 3]),
    ("no line end at the end", |text| text.trim_end().into(), [""; 3]),
    ("empty lines at the end", |text| format!("{text}\n\n").into(), [""; 3]),
    ("blanks at the ends of lines", |text| text.replace('\n', "  \n").into(), ["", "", "ends with a space"]),
    ("no-break spaces", |text| text.replace(' ', "\u{a0}").into(), ["invisible character"; 3]),
    (
        "typographic quotes",
        |text| text.replace('"', "”").into(),
        ["`”` is not a TOML quotation mark", "", ""],
    ),
    ("in quotes", |text| text.replace(PASSWORD.trim_end(), "'Schlüssel 0815'").into(), ["", "", "in quotes"]),
    ("upper case", |text| text.replace("\"server", "\"SERVER").into(), ["did you mean `server`?", "", ""]),
];

fn cluster(path: &Path) -> anyhow::Result<String> {
    let config = config::load_new(path)?;
    Ok(format!("{:?}", Config { text: String::new(), ..config }))
}

fn kubeconfig(path: &Path) -> anyhow::Result<String> {
    let merged = kubeconfig::merge(&kubeconfig::read(path)?, &[], "lab")?;
    Ok(format!("{:?}", YamlLoader::load_from_str(&merged)?))
}

fn password(path: &Path) -> anyhow::Result<String> {
    let (password, note) = registry::checked(&std::fs::read(path)?)?;
    Ok(password + note.unwrap_or_default())
}

#[test]
fn saved_files_mean_the_same_or_the_message_names_the_cause() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("file");
    let readers: [(_, fn(&Path) -> _); 3] =
        [(CLUSTER, cluster), (KUBECONFIG, kubeconfig), (PASSWORD, password)];
    for (at, (text, read)) in readers.into_iter().enumerate() {
        let outcome = |saved: &[u8]| {
            std::fs::write(&path, saved).unwrap();
            read(&path).unwrap_or_else(|error| format!("{error:#}"))
        };
        let clean = outcome(text.as_bytes());
        for (kind, save, messages) in SAVED {
            let (got, message) = (outcome(&save(text)), messages[at]);
            let fits = if message.is_empty() { got == clean } else { got.contains(message) };
            assert!(fits, "{kind}, file {at}: expected `{message}`, got {got}");
        }
    }
}
