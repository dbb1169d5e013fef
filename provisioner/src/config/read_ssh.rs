//! Checks the SSH keys that may log in to the nodes.

use super::reader::Reader;
use super::wire;
use base64::prelude::{BASE64_STANDARD_NO_PAD, Engine};
use toml::Spanned;

const KINDS: [&str; 5] = ["ssh-ed25519", "ssh-rsa", "ecdsa-sha2-", "sk-ssh-ed25519", "sk-ecdsa-sha2-"];
/// How the files of private keys begin, as text and in base64.
const PRIVATE: [&str; 3] = ["PRIVATE KEY", "b3BlbnNzaC1rZXk", "PuTTY-User-Key-File"];

pub(super) fn keys(reader: &mut Reader<'_>, written: Option<&Spanned<wire::Ssh>>) -> Vec<String> {
    let mut keys = Vec::new();
    let Some(section) = written else { return keys };
    for text in &section.get_ref().authorized_keys {
        let key = text.get_ref().trim();
        let mut parts = key.split_ascii_whitespace();
        let (kind, blob) = (parts.next().unwrap_or_default(), parts.next());
        // Mistakes are shown and logged with their line. So this one points at the section.
        if PRIVATE.iter().any(|private| key.contains(private)) {
            reader.fault(
                section,
                "`authorized_keys` contains a private key",
                "remove it and keep it secret; use the line from the matching .pub file",
            );
            continue;
        }
        let Some(blob) = blob.filter(|_| !key.contains('\n') && KINDS.iter().any(|k| kind.starts_with(k)))
        else {
            let has_options =
                !key.contains('\n') && KINDS.iter().any(|kind| key.contains(&format!(" {kind}")));
            let what = match has_options {
                true => "options before an SSH key, such as from=, are not supported",
                false => "this is not an SSH public key",
            };
            reader.fault(text, what, "use the line from a file such as id_ed25519.pub");
            continue;
        };
        if blob.contains("...") || blob.contains('…') {
            reader.cannot_work(
                text,
                ("ssh.authorized_keys", key),
                "this SSH key is only a placeholder, so nobody can log in with it",
                "use the output of `cat ~/.ssh/id_ed25519.pub`; `ssh-keygen -t ed25519` creates this file",
            );
        } else if !is_complete(kind, blob) {
            reader.cannot_work(
                text,
                ("ssh.authorized_keys", key),
                "this SSH key is incomplete, so nobody can log in with it",
                "copy the whole line of the .pub file again",
            );
        }
        // sshd accepts tabs between the fields, but agents skip a key with a control character.
        keys.push(key.replace(char::is_control, " "));
    }
    keys
}

/// The base64 text has fields, each after its length (RFC 4253, section 6.6). The first one repeats the kind.
fn is_complete(kind: &str, blob: &str) -> bool {
    let fields = match kind {
        "ssh-ed25519" => 2,
        "sk-ecdsa-sha2-nistp256@openssh.com" => 4,
        _ => 3,
    };
    let Ok(bytes) = BASE64_STANDARD_NO_PAD.decode(blob.trim_end_matches('=')) else { return false };
    let mut rest = &*bytes;
    (0..fields).all(|at| {
        let Some((length, after)) = rest.split_first_chunk() else { return false };
        let length = usize::try_from(u32::from_be_bytes(*length)).unwrap_or(usize::MAX);
        let Some((field, after)) = after.split_at_checked(length) else { return false };
        rest = after;
        at > 0 || field == kind.as_bytes()
    })
}

#[cfg(test)]
mod tests {
    use super::is_complete;

    #[test]
    fn a_key_with_tabs_reaches_the_nodes() {
        let key = "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxh me";
        let sound = include_str!("../../tests/fixtures/config/sound.toml");
        let text = format!("{sound}[ssh]\nauthorized_keys = ['{}']\n", key.replace(' ', "\t"));
        assert_eq!(crate::config::parse("t", &text).unwrap().authorized_keys, [key]);
    }

    #[test]
    fn a_key_without_its_end_is_not_complete() {
        for key in [
            "ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAAIGxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxhYmxh",
            "ecdsa-sha2-nistp256 AAAAE2VjZHNhLXNoYTItbmlzdHAyNTYAAAAIbmlzdHAyNTYAAABBBEU32n9BACCWPxXm1ResozFO79BZZvGg7wA2avvgSkX4sb8X7rRe5cVlagiiB7n7UxIoIu9l5JqDR5s2a6KKF6o=",
            "ssh-rsa AAAAB3NzaC1yc2EAAAADAQABAAAAgQDQE/JTUYJNLHckUhq3aUU1O6WwGZiPDGp3VRXqHMwmpWXm4THu7pZjtLXJjoXJ7Nnuq5+EuHRucWq8bx2HOe1zXoIOgAPMtm6bd+wDqMa8XfE+9ordcJoc1dkBByoQr53Wsv5ASOsmnD5FjyyWBTIjYERxYw1Nbd9Ep7/WizHtHQ==",
        ] {
            let (kind, blob) = key.split_once(' ').unwrap();
            assert!(is_complete(kind, blob) && !is_complete("ssh-dss", blob), "{key}");
            for length in 0..blob.trim_end_matches('=').len() {
                assert!(!is_complete(kind, &blob[..length]), "{length} of {key}");
            }
            assert!(!is_complete(kind, &blob.replacen('N', "_", 1)), "{key}");
            assert!(!is_complete(kind, &format!("{blob}x")), "{key}");
        }
    }
}
