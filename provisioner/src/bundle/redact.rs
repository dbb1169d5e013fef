//! Removes what looks like a secret from texts. This is the last of three steps: the files are chosen from a
//! list, `cluster.toml` is reduced to harmless keys, and then every text passes through here.

use serde_json::Value;

/// A 32-byte key has 43 characters in base64 and 64 in hexadecimal; tokens of k3s are longer.
const LONG: usize = 32;
/// Enough to recognise a digest, too little to use a key.
const LEFT: usize = 8;
/// Names of secrets, and the part of a k3s token before its password.
const WORDS: &[&str] = &[
    "::server",
    "::node",
    "password",
    "passwd",
    "passphrase",
    "secret",
    "token",
    "private_key",
    "private-key",
    "api_key",
    "api-key",
];
pub const GONE: &str = "(left out)";

/// Redacts every text in `value`, and hides every text below a key that names a secret.
pub fn json(value: &mut Value) {
    redact(value, false);
}

fn redact(value: &mut Value, is_secret: bool) {
    match value {
        Value::String(string) => *string = if is_secret { GONE.into() } else { text(string) },
        Value::Array(items) => items.iter_mut().for_each(|item| redact(item, is_secret)),
        Value::Object(fields) => {
            for (name, field) in fields {
                let name = name.to_lowercase();
                redact(field, is_secret || WORDS.iter().any(|word| name.ends_with(word)));
            }
        }
        Value::Null | Value::Bool(_) | Value::Number(_) => {}
    }
}

pub fn text(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    let mut private = false;
    for line in text.split_inclusive('\n') {
        // PEM: everything between its first and its last line.
        private |= line.contains("-----BEGIN") && line.contains("PRIVATE KEY");
        if !private {
            out.push_str(&shorten(&named(&urls(line))));
        } else if line.contains("-----END") {
            private = false;
            out.push_str(GONE);
            out.push_str(if line.ends_with('\n') { "\n" } else { "" });
        }
    }
    out
}

/// Passwords in URLs: `https://user:password@host`.
pub fn urls(line: &str) -> String {
    let mut out = String::new();
    let mut rest = line;
    while let Some((before, after)) = rest.split_once("://") {
        out.push_str(before);
        out.push_str("://");
        let end = after.find(|c: char| c.is_whitespace() || "/\"'<>".contains(c)).unwrap_or(after.len());
        rest = after;
        // A password may contain an `@`.
        if let Some(at) = after[..end].rfind('@') {
            out.push_str(GONE);
            rest = &after[at..];
        }
    }
    out + rest
}

/// Secrets after their name: `password=...`, `--token ...`, `secret: ...`.
fn named(line: &str) -> String {
    let lower = line.to_ascii_lowercase();
    let mut out = String::new();
    let mut done = 0;
    while let Some((at, word)) =
        WORDS.iter().filter_map(|word| Some((lower[done..].find(word)? + done, *word))).min()
    {
        let name_end = at + word.len();
        let rest = &line[name_end..];
        let value = rest.trim_start_matches(|c: char| "\"' \t:=".contains(c));
        let between = &rest[..rest.len() - value.len()];
        let option = line[..at].rsplit(char::is_whitespace).next().is_some_and(|name| name.starts_with("--"));
        out.push_str(&line[done..name_end]);
        done = name_end;
        if between.contains([':', '=']) || (option && !between.is_empty()) {
            let length =
                value.find(|c: char| c.is_whitespace() || "\"',;".contains(c)).unwrap_or(value.len());
            out.push_str(between);
            out.push_str(if length > 0 { GONE } else { "" });
            done += between.len() + length;
        }
    }
    out + &line[done..]
}

/// Shortens long runs of the characters that keys consist of, unless they are only words.
fn shorten(line: &str) -> String {
    let coded = |c: char| c.is_ascii_alphanumeric() || "+/=_-".contains(c);
    let mut out = String::with_capacity(line.len());
    let mut rest = line;
    while let Some(start) = rest.find(coded) {
        let (before, run) = rest.split_at(start);
        let (run, after) = run.split_at(run.find(|c| !coded(c)).unwrap_or(run.len()));
        out.push_str(before);
        if run.len() >= LONG && run.contains(|c: char| c.is_ascii_digit() || c.is_ascii_uppercase()) {
            out.push_str(&run[..LEFT]);
            out.push('…');
        } else {
            out.push_str(run);
        }
        rest = after;
    }
    out + rest
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;
    use serde_json::json;

    #[test]
    fn secrets_go_and_words_stay() {
        let hex = "0123456789abcdef".repeat(4);
        let key = "q83vEjRWeJCrze8SNFZ4kKvN7xI0VniQq83vEjRWeJA=";
        for (before, after) in [
            ("the agent says: waiting for a token", "the agent says: waiting for a token"),
            (
                "/var/lib/muster-provisioner/keys/recovery.key",
                "/var/lib/muster-provisioner/keys/recovery.key",
            ),
            (&*format!("digest {hex}, done"), "digest 01234567…, done"),
            (&*format!("key {key}"), "key q83vEjRW…"),
            (&*format!("K10{hex}::server:pass"), "K1001234…::server:(left out)"),
            ("postgres://me:p@ss@db:5432/k3s x", "postgres://(left out)@db:5432/k3s x"),
            ("http://10.77.0.1/boot.efi", "http://10.77.0.1/boot.efi"),
            ("k3s server --token abc --debug", "k3s server --token (left out) --debug"),
            ("--etcd-s3-secret=abc,x", "--etcd-s3-secret=(left out),x"),
            ("password: \"abc\" and Token='d e'", "password: \"(left out)\" and Token='(left out) e'"),
            ("a\n-----BEGIN PRIVATE KEY-----\nabc\n-----END PRIVATE KEY-----\nb", "a\n(left out)\nb"),
        ] {
            assert_eq!(text(before), after);
        }
    }

    #[test]
    fn json_stays_json() {
        let mut value =
            json!({"token": "a", "token_count": 3, "list": [{"db-password": "b"}], "secret": null});
        json(&mut value);
        let gone = json!({"token": GONE, "token_count": 3, "list": [{"db-password": GONE}], "secret": null});
        assert_eq!(value, gone);
        let mut nested = json!({"token": ["a", {"old": "b"}], "name": ["c"]});
        json(&mut nested);
        assert_eq!(nested, json!({"token": [GONE, {"old": GONE}], "name": ["c"]}));
    }

    proptest! {
        #[test]
        fn no_text_makes_it_panic(line in "(token|password|://|@|=|--| |ä|\\PC){0,30}") {
            let _any = text(&line);
        }
    }
}
