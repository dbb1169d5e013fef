//! Another host has applied a newer `cluster.toml` than the one that the commands find.

use crate::support::home::{Home, config};
use crate::support::lan::QuietLan;
use rig::operator::Operator;
use std::fs;

const SSH: &str = "[ssh]\nauthorized_keys = ['ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIAEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEBAQEB lost']\n";

#[test]
#[ignore = "needs namespaces, ethtool, nft"]
fn an_older_file_is_named_and_updated_and_reverts_only_on_purpose() {
    let lan = QuietLan::with(&[]);
    let older = format!("{}{SSH}", config("lab"));
    let revoked = format!("# revoked\t(café)\r\n{}# no line end", config("lab"));
    let home = Home::new(&older);
    let service = home.serve(lan.provisioner());
    let file = home.path("cluster.toml");
    let revoke_from_laptop = || {
        let laptop = home.path("laptop.toml");
        fs::write(&laptop, &revoked).unwrap();
        service.must(&["apply", "--yes", "--config", laptop.to_str().unwrap()]);
    };
    let warning = || {
        let status: serde_json::Value = service.json(&["status", "-o", "json"]);
        status["unapplied"]["warning"].as_str().unwrap_or_default().to_owned()
    };
    let applied = || service.muster(&["config", "show"]).output().unwrap().stdout;

    revoke_from_laptop();
    let said = warning();
    assert!(said.contains("is older than") && said.contains("(hint: muster config pull"), "{said}");
    assert_eq!(applied(), revoked.as_bytes());

    for command in ["muster apply", "muster node add x --key AAAA-AAAA-AAAA-AAAA", "muster config pull"] {
        fs::write(&file, &older).unwrap();
        fs::File::open(&file).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        Operator::new(&service).answering("Update", "").run(command);
        assert_eq!(fs::read_to_string(&file).unwrap(), revoked, "{command}");
        assert_eq!((applied(), warning()), (revoked.clone().into(), String::new()), "{command}");
    }
    assert_eq!(fs::read_to_string(home.path("cluster.toml.old")).unwrap(), older);

    let edited = format!("{}labels = {{ a = 'b' }}\n{SSH}", config("lab")).replace("\"local\"", "\"ntp\"");
    fs::write(&file, &edited).unwrap();
    assert!(warning().contains("edited copy of an older"), "{}", warning());
    service.must(&["config", "pull"]);
    assert_eq!(fs::read_to_string(&file).unwrap(), revoked.replace("\"local\"", "\"ntp\""));
    assert_eq!(fs::read_to_string(home.path("cluster.toml.old.2")).unwrap(), edited);

    // Enter keeps a file that was written after the last apply.
    fs::write(&file, &older).unwrap();
    for command in ["muster apply", "muster apply --yes"] {
        let screen = Operator::new(&service).answering("Update", "").run(command);
        assert!(screen.code == Some(0) && screen.text.contains("older"), "{screen:?}");
        assert_eq!(applied(), older.as_bytes());
        revoke_from_laptop();
    }
    service.stop();
    let doctor = home.on(lan.provisioner(), &["doctor"]);
    assert!((doctor.stdout + &doctor.stderr).contains("is older than"));
}
