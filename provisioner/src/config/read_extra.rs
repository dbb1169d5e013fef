//! Checks `[k3s] extra` by k3s's own rules.

use super::faults::did_you_mean;
use super::reader::Reader;
use crate::api::spelling::nearest;
use muster_protocol::k3s::options::{self, Kind, Unfit, argument_name};
use muster_protocol::k3s::plain;
use std::collections::BTreeMap;
use toml::Spanned;

/// The settings that nodes get, each with its values.
pub(super) fn extra(
    reader: &mut Reader<'_>,
    written: &BTreeMap<String, Spanned<toml::Value>>,
) -> Vec<(String, Vec<String>)> {
    let mut extra = Vec::new();
    for (key, value) in written {
        let Some(values) = values(reader.text, key, value) else {
            reader.fault(
                value,
                format!("`{key}` must be a string, a number, a boolean or a list of these"),
                "k3s's configuration has no nested tables",
            );
            continue;
        };
        // k3s's hardening guide asks for it, and the gate always sets it.
        if options::is_on(&[(key.clone(), values.clone())], "secrets-encryption") {
            continue;
        }
        let can_start = options::can_start_with(key, &values);
        if let Err(unfit) = options::check(key, &values) {
            let ((what, hint), shown) = (describe(key, &unfit), setting(key, &values));
            match unfit {
                Unfit::Reserved(_) => reader.fault(value, what, hint),
                _ if can_start => reader.cannot_work(value, ("k3s.extra", &shown), what, hint),
                _ => reader.leave_out(value, ("k3s.extra", &shown), what, &hint),
            }
        }
        if plain(key) == "disable" {
            check_components(reader, value, &values);
        }
        if can_start {
            extra.push((key.clone(), values));
        }
    }
    extra
}

/// What `disable` can name (k3s: `DisableItems` in pkg/cli/cmds/stage.go, and the undocumented `ccm`).
const COMPONENTS: [&str; 7] =
    ["coredns", "servicelb", "traefik", "local-storage", "metrics-server", "runtimes", "ccm"];

/// k3s ignores an unknown name, which may also be that of the owner's own manifest. So only a misspelt `servicelb` is
/// refused: it cannot be corrected after the install.
fn check_components(reader: &mut Reader<'_>, at: &Spanned<toml::Value>, values: &[String]) {
    let names = values.iter().flat_map(|value| value.split(',')).map(str::trim);
    for name in names.filter(|name| !name.is_empty() && !COMPONENTS.contains(name)) {
        let what = format!("k3s has no component `{name}` to disable");
        if nearest(name, &COMPONENTS) == Some("servicelb")
            || ["servicelb", "svclb", "klipper"].iter().any(|word| name.contains(word))
        {
            let hint = "did you mean `servicelb`? With several servers, that choice is final";
            reader.cannot_work(at, ("k3s.extra", &setting("disable", &[name.into()])), what, hint);
        } else if options::kind(&format!("disable-{name}")).is_some() {
            reader.warn(&what, &format!("write disable-{name} = true"));
        } else {
            reader.warn(&what, &did_you_mean(name, &COMPONENTS));
        }
    }
}

/// As `muster apply` shows it.
pub fn setting(key: &str, values: &[String]) -> String {
    format!("{key} = {}", values.join(", "))
}

fn describe(key: &str, unfit: &Unfit) -> (String, String) {
    match unfit {
        Unfit::Reserved(reserved) => {
            (format!("`{key}` cannot be passed through: {}", reserved.why), reserved.remedy.into())
        }
        Unfit::Unknown => {
            let names: Vec<&str> = options::names().collect();
            let hint = match nearest(plain(key), &names) {
                Some(name) => format!("did you mean `{name}`?"),
                None => "https://docs.k3s.io/cli/server lists them".into(),
            };
            (format!("k3s has no option `{key}`"), hint)
        }
        Unfit::Removed(instead) => {
            (format!("k3s no longer has the option `{key}`"), format!("write {instead}"))
        }
        Unfit::Several => (format!("`{key}` takes one value"), "k3s would use only the last one".into()),
        Unfit::Value(value, kind) => {
            let hint = match kind {
                Kind::Flag => "write true or false".into(),
                Kind::Number => "write a whole number".into(),
                Kind::Duration => "write it as \"5m\" or \"1h30m\"".into(),
                Kind::Ports => "write the first and the last port: \"30000-32767\"".into(),
                Kind::Mode => "write the mode in octal: \"0640\"".into(),
                Kind::OneOf(words) => did_you_mean(value, words),
                Kind::Addresses => "write an address, such as \"10.53.0.10\"".into(),
                Kind::Networks => "write a network, such as \"10.52.0.0/16\"".into(),
                Kind::Arguments if argument_name(value) == "node-labels" => {
                    "set it in the machines' `labels`".into()
                }
                Kind::Arguments => "write it as \"name=value\"".into(),
                Kind::Text | Kind::List => String::new(),
            };
            (format!("k3s does not accept `{value}` for `{key}`"), hint)
        }
    }
}

fn values(text: &str, key: &str, value: &Spanned<toml::Value>) -> Option<Vec<String>> {
    let one = |value: &toml::Value| match value {
        toml::Value::String(text) => Some(text.clone()),
        toml::Value::Integer(number) => Some(number.to_string()),
        toml::Value::Boolean(flag) => Some(flag.to_string()),
        toml::Value::Float(_) | toml::Value::Datetime(_) | toml::Value::Array(_) | toml::Value::Table(_) => {
            None
        }
    };
    // k3s reads the digits as octal ones, so 0o644 must not become 420.
    let octal = text.get(value.span()).and_then(|written| written.strip_prefix("0o"));
    match value.get_ref() {
        toml::Value::Array(list) => list.iter().map(one).collect(),
        toml::Value::Integer(number) if octal.is_some() && options::kind(key) == Some(Kind::Mode) => {
            Some(vec![format!("{number:04o}")])
        }
        single => one(single).map(|text| vec![text]),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{checked::Config, parse};

    const SOUND: &str = include_str!("../../tests/fixtures/config/sound.toml");
    const VERSION: &str = "version = \"v1.36.3+k3s1\"\n";

    fn with(extra: &str) -> Config {
        assert_eq!(SOUND.matches(VERSION).count(), 1);
        parse("t", &SOUND.replace(VERSION, &format!("{VERSION}extra = {{ {extra} }}\n"))).unwrap()
    }

    #[test]
    fn what_was_applied_stays_valid_and_k3s_gets_what_it_can_take() {
        for (extra, sent) in [
            ("tls_san = \"k3s.lan\"", None),
            ("no-deploy = \"traefik\"", None),
            ("disable-network-policy = \"yes\"", None),
            ("write-kubeconfig-color = \"red\"", Some("red")),
            ("snapshotter = [\"native\", \"overlayfs\"]", Some("native, overlayfs")),
        ] {
            let config = with(extra);
            let values = config.k3s.extra.iter().map(|(_, values)| values.join(", ")).next();
            assert_eq!(values.as_deref(), sent, "{extra}");
            assert_eq!(config.unusable[0].is_left_out, sent.is_none(), "{extra}");
            let (applied, other) = (with(extra).unusable, with("etcd_arg = \"x\"").unusable);
            assert!(config.clone().usable("t", &applied).is_ok());
            assert!(config.clone().usable("t", &other).is_err());
            assert!(config.usable("t", &[]).is_err());
        }
    }

    #[test]
    fn a_mode_keeps_its_octal_digits() {
        for written in ["0o644", "0o6_44", "\"0644\""] {
            let config = with(&format!("write-kubeconfig-mode = {written}"));
            assert_eq!(config.k3s.extra, [("write-kubeconfig-mode".to_owned(), vec!["0644".to_owned()])]);
            assert!(config.unusable.is_empty());
        }
        assert_eq!(with("write-kubeconfig-mode = 600").k3s.extra[0].1, ["600"]);
    }
}
