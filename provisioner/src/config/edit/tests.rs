use super::*;
use crate::config::{self, checked::Topology};
use std::fs;
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};

const SOUND: &str = concat!("# Büro 🔑\n", include_str!("../../../tests/fixtures/config/sound.toml"));
const ENTRY: &str = "\n# Beelink EQ13\n[[machine]]\nname = \"new\"\nclass = \"generic\"\nrole = \"worker\"\n\
    mac = [\"02:00:00:00:00:09\"]\naddress = \"10.77.0.19/24\"\nos = \"muster\"\ninstall = \"auto\"\n";

fn machine() -> NewMachine {
    NewMachine {
        name: "new".parse().unwrap(),
        class: Class::Generic,
        role: Role::Worker,
        macs: vec![Mac([2, 0, 0, 0, 0, 9])],
        address: "10.77.0.19/24".parse().ok(),
        os: Os::Muster,
        install: Install::Auto,
        disk: None,
        sandbox: None,
        comment: Some("Beelink EQ13".into()),
    }
}

fn add(text: &str) -> Result<String, EditError> {
    add_machine(text, &machine())
}

fn file(bytes: impl AsRef<[u8]>) -> (tempfile::TempDir, PathBuf) {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("cluster.toml");
    fs::write(&path, bytes).unwrap();
    (directory, path)
}

#[test]
fn a_file_keeps_its_encoding_and_every_byte() {
    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }
    type Encode = fn(&str) -> Vec<u8>;
    let encodings: [Encode; 3] =
        [|text| text.into(), |text| utf16(text, u16::to_le_bytes), |text| utf16(text, u16::to_be_bytes)];
    let ends = |text: &str, end| text.replace('\n', end);
    let texts = [
        (SOUND.to_owned(), ENTRY.to_owned()),
        (ends(SOUND, "\r\n"), ends(ENTRY, "\r\n")),
        (ends(SOUND, "\r"), ends(ENTRY, "\r")),
        (SOUND.replacen('\n', "\r\n", 3), ENTRY.into()),
        (ends(SOUND, "\r\n").replacen("\r\n", "\n", 3), ends(ENTRY, "\r\n")),
        (ends(SOUND, "  \t\n"), ENTRY.into()),
        (SOUND.trim_end().into(), format!("\n{ENTRY}")),
        (format!("{SOUND}# the end"), format!("\n{ENTRY}")),
        (format!("{SOUND}\n\n"), ENTRY.trim_start().into()),
        (format!("{SOUND}labels.a = 'b'\n[machine.sysctls]\n'vm.swappiness' = 1\n[ssh]\n"), ENTRY.into()),
    ];
    for (text, added) in &texts {
        for (encode, mark) in encodings.iter().flat_map(|encode| [(encode, ""), (encode, "\u{feff}")]) {
            let (_directory, path) = file(encode(&format!("{mark}{text}")));
            let draft = Draft::new(&path, add).unwrap();
            draft.save().unwrap();
            assert_eq!(fs::read(&path).unwrap(), encode(&format!("{mark}{text}{added}")), "{text:?}");
            assert_eq!(config::load(&path).unwrap(), draft.config);
            assert_eq!(draft.config.machines.len(), 3);
        }
    }
}

#[test]
fn an_inline_list_of_machines_is_continued() {
    let entry = format!("  # Beelink EQ13\n  {{ {} }},\n", machine().pairs().join(", "));
    for (before, after) in [
        ("machine = [] # ]", "machine = [\nNEW] # ]"),
        ("machine = [{ name = 'a' }]", "machine = [{ name = 'a' },\nNEW]"),
        ("machine = [\n  { name = 'a' } # a, ]\n ]\n", "machine = [\n  { name = 'a' }, # a, ]\nNEW ]\n"),
        (
            "machine = [\n  { name = 'a' },\n  # b\n]\n[k3s]",
            "machine = [\n  { name = 'a' },\n  # b\nNEW]\n[k3s]",
        ),
    ] {
        let after = after.replace("NEW", &entry);
        assert_eq!(add(before).unwrap(), after);
        assert!(declares(&after, &machine().name) && matches!(add(&after), Err(EditError::Declared(_))));
        let windows = |text: &str| format!("#\n{text}").replace('\n', "\r\n");
        assert_eq!(add(&windows(before)).unwrap(), windows(&after));
    }
    assert!(matches!(add("[machine]\nname = 'a'"), Err(EditError::Form(_))));
    assert!(add("a = ").unwrap_err().to_string().contains("not valid TOML"));
}

#[test]
fn what_a_machine_reports_stays_one_comment() {
    for (said, comment) in [
        ("PC\n[[machine]]\r\nname = \"x\"\r'''", "# PC [[machine]] name = \"x\" '''\n".to_owned()),
        ("\x1b[2J\0a\x7f\u{9b}\u{85}\u{2028}b\u{202e}\u{2066}\u{feff}\\", "# [2J a b \\\n".into()),
        (&*"ü".repeat(100_000), format!("# {}\n", "ü".repeat(100))),
        (" \n\u{200b}", String::new()),
    ] {
        let added = add_machine(SOUND, &NewMachine { comment: Some(said.into()), ..machine() }).unwrap();
        assert_eq!(added, format!("{SOUND}{}", ENTRY.replace("# Beelink EQ13\n", &comment)));
        assert_eq!(config::parse("t", &added).unwrap().machines.len(), 3);
    }
}

#[test]
fn a_value_is_set_in_every_form_of_table() {
    let name = "m".parse().unwrap();
    let (a, below, machine) = (Place::Table("a"), Place::Table("a.b"), Place::Machine(&name));
    // `<old|new>` marks the change.
    for (place, case) in [
        (a, "[a]\nk  =  <'old'|7> # why\n"),
        (a, "[a]\n'k' = <[\n1,\n]|7>\n"),
        (a, "[a] # a\n<|k = 7\n>\n# b\n[b]\n"),
        (a, "[a]\nx = '''\n[b]\n''' # x\ny.z = 1\n<|k = 7\n>[a.b]\nk = 1\n"),
        (a, "#\n[a]\nx = 1<|\nk = 7>"),
        (a, "[b]\n<|\n[a]\nk = 7\n>"),
        (a, "[a.b]\n<|\n[a]\nk = 7\n>"),
        (a, "[a.b]\nx = 1\n[a]\n<|k = 7\n>"),
        (a, "a.x = 1\n<|a.k = 7\n>[b]\n"),
        (a, "a . k = <1|7>\n"),
        (a, "a = { x = 1<|, k = 7> }\n"),
        (a, "a = {<| k = 7 >}\n"),
        (below, "[a]\nx = 1\n<|\n[a.b]\nk = 7\n>"),
        (below, "[a]\nb.x = 1\n<|b.k = 7\n>"),
        (below, "[a]\nb = { x = 1<|, k = 7>, }\n"),
        (below, "a = { b.x = 1<|, b.k = 7> }\n"),
        (below, "a = { x = 1<|, b.k = 7> }\n"),
        (machine, "[[machine]]\nname = 'm'\n<|k = 7\n>[machine.labels]\nk = 1\n[[machine]]\nname = 'n'\n"),
        (machine, "[[machine]]\nname = 'n'\nk = 1\n[[machine]]\nk = <1|7>\nname = 'm'\n"),
        (machine, "machine = [{ name = 'n' }, { name = 'm'<|, k = 7> }]\n"),
    ] {
        for case in [case.to_owned(), case.replace('\n', "\r\n")] {
            let parts: Vec<&str> = case.split(['<', '|', '>']).collect();
            let with = |middle: usize| [parts[0], parts[middle], parts[3]].concat();
            assert_eq!(set(&with(1), place, "k", 7.into()).unwrap(), with(2));
            assert_eq!(set(&with(2), place, "k", 7.into()).unwrap(), with(2));
        }
    }
    assert_eq!(set("[a]\n", a, "x.y/z", "\"".into()).unwrap(), "[a]\n\"x.y/z\" = '\"'\n");
    assert!(matches!(set("", machine, "k", 7.into()), Err(EditError::NotDeclared(_))));
    for text in ["a = 1", "[[a]]", "[a.k]", "a.k.x = 1", "a = { k.x = 1 }"] {
        assert!(matches!(set(text, a, "k", 7.into()), Err(EditError::Form(_))), "{text}");
    }
}

#[test]
fn a_draft_refuses_what_check_refuses_unless_the_file_had_it() {
    let (_directory, path) = file(SOUND.replace("4.1.0", "3.2.0"));
    let change =
        |table, key, value: &str| Draft::new(&path, |text| set(text, Place::Table(table), key, value.into()));
    assert_eq!(change("cluster", "topology", "ha").unwrap().config.topology, Topology::Ha);
    for (table, key, value) in [("cluster", "topology", "big"), ("network", "gateway", "127.0.0.1")] {
        assert!(matches!(change(table, key, value), Err(EditError::Invalid(_))), "{key}");
    }
    assert!(matches!(change("kata", "version", "3.1.0"), Err(EditError::Invalid(_))));
}

#[test]
#[ignore = "needs root"]
fn saving_keeps_another_owner() {
    check_saving(|path| chown(path, Some(12), Some(34)).unwrap());
}

#[test]
fn saving_keeps_mode_and_link_and_never_overwrites_another_edit() {
    check_saving(|_| ());
}

fn check_saving(prepare: impl Fn(&std::path::Path)) {
    let (directory, path) = file(SOUND);
    let link = directory.path().join("link.toml");
    symlink("cluster.toml", &link).unwrap();
    fs::set_permissions(&path, PermissionsExt::from_mode(0o640)).unwrap();
    prepare(&path);
    let facts = || fs::metadata(&path).map(|it| (it.mode(), it.uid(), it.gid())).unwrap();
    let (before, stale) = (facts(), Draft::new(&path, |text| Ok(format!("{text}# other\n"))).unwrap());
    fs::write(directory.path().join(".cluster.toml.muster-new"), "left by a crash").unwrap();

    Draft::new(&link, add).unwrap().save().unwrap();
    assert!(matches!(stale.save(), Err(EditError::Changed(_))));
    assert_eq!(fs::read_to_string(&path).unwrap(), format!("{SOUND}{ENTRY}"));
    assert!(link.is_symlink() && facts() == before);
    assert_eq!(directory.path().read_dir().unwrap().count(), 2);
}

#[test]
fn a_pulled_file_brings_back_no_key_that_this_host_has_deleted() {
    for (applied, expected) in [
        (
            "[provisioner]\r\napi_port = 1 # old\r\ninterface = 'a'\r\n",
            "[provisioner]\r\ninterface = 'a'\r\n",
        ),
        ("provisioner.interface = 'a'\nprovisioner.user = 'ü'", "provisioner.interface = 'a'\n"),
        ("provisioner = {user = 'u', interface = 'a', api_port = 1 }", "provisioner = { interface = 'a' }"),
    ] {
        assert_eq!(keep_provisioner(applied, "[provisioner]\ninterface = 'a'").unwrap(), expected);
    }
}
