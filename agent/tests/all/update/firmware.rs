//! A boot manager as UEFI 2.10 §3.1 describes it, with the faults of real ones.

use std::collections::BTreeMap;

pub type Store = BTreeMap<String, Vec<u8>>;

#[derive(Debug, Clone, Copy, Default)]
pub struct Quirks {
    /// Otherwise it deletes the entries that `BootOrder` does not list, as firmware of Lenovo, Dell, HP and ASUS may.
    pub keeps_unlisted: bool,
    pub ignores_next: bool,
    /// It moves the last entry of the order to the front.
    pub promotes_last: bool,
    /// It does not start the entry "Muster", and goes on through the order.
    pub falls_through: bool,
    /// It takes applications in the order for boot entries, as U-Boot does.
    pub ignores_category: bool,
}

/// Consumes `BootNext`, and returns the text of Muster's entry that starts. `None`: the fallback path on the disk starts.
pub fn choose(variables: &mut Store, quirks: Quirks) -> Option<String> {
    let mut order: Vec<Vec<u8>> = variables["BootOrder"].chunks(2).map(<[u8]>::to_vec).collect();
    let name = |number: &[u8]| format!("Boot{:02X}{:02X}", number[1], number[0]);
    if !quirks.keeps_unlisted {
        variables
            .retain(|key, _| !key.starts_with("Boot0") || order.iter().any(|number| name(number) == *key));
    }
    if quirks.promotes_last {
        order.rotate_right(1);
        variables.insert("BootOrder".into(), order.concat());
    }
    variables.remove("BootCurrent");
    let next = if quirks.ignores_next { None } else { variables.remove("BootNext") };

    let ours = |number: &Vec<u8>| {
        let option = variables.get(&name(number))?;
        let text: String = option.iter().filter(|byte| **byte != 0).map(|byte| char::from(*byte)).collect();
        let (is_active, is_application) = (option[0] & 1 != 0, option[1] & 0x1f != 0);
        (is_active && text.contains("Muster")).then(|| (number.clone(), text, is_application))
    };
    let by_order = order.iter().filter_map(ours).find(|(_, text, is_application)| {
        (quirks.ignores_category || !is_application) && (!quirks.falls_through || text.contains("trial"))
    });
    let (number, text, _) = next.as_ref().and_then(ours).or(by_order)?;
    variables.insert("BootCurrent".into(), number);
    Some(text)
}

/// The variables that outlive a boot.
pub fn stored(variables: &Store) -> Store {
    let mut stored = variables.clone();
    stored.remove("BootCurrent");
    stored
}
